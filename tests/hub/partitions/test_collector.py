"""The main hub's rules for the portions of a shared stream, with fetchers that follow a script."""

import queue
from contextlib import closing
from decimal import Decimal
from types import SimpleNamespace

import pytest

import crdtsync.hub
from crdtsync.hub.connector import Backlog, Event, Gap, Unavailable
from crdtsync.hub.stages.partitions.collector import Collector
from crdtsync.hub.stages.partitions.divider import DividedPage
from crdtsync.hub.stages.partitions.fetchers import DividedStream, Fetcher, is_shared
from crdtsync.hub.stages.partitions.layout import main_part, part_of
from crdtsync.hub.stages.partitions.parcels import Portion
from tests.hub.helpers import flow, until

pytest.importorskip("confluent_kafka")

SYSTEM = '[systems.a]\ntype = "kafka"\nbootstrap_servers = "127.0.0.1:1"\njoin_group = true\ngroup = "g"\n'
FILE = "[entities.item]\npartitions = 2\n" + SYSTEM + flow("a", "in", 'resource = "t"')


def share(text=FILE):
    """It never connects."""
    return DividedStream(main_part(crdtsync.hub.parse(text)), "a", None)


def place(offset):
    return ["", offset, 0, None]


def portion(start, end, epoch=0, shard=0, backlog=None):
    """The messages of one of two shards, from one offset to another."""
    name, events = f"t/{shard}", [Event("t", {"id": offset}, aliases=[]) for offset in range(start, end)]
    page = DividedPage(backlog=backlog, shares=[events, []])
    return Portion(page, epoch, {name: place(start)}, {name: place(end)}, {"t/0": shard == 0, "t/1": shard == 1})


class Script(queue.SimpleQueue):
    """A fetcher that answers with what a test puts in."""

    order = None

    def read(self, question):
        self.order = question[2:]
        try:
            answer = self.get(timeout=0.01)
        except queue.Empty:
            return None
        if isinstance(answer, Exception):
            raise answer
        return [answer.packed()]


class Stream:
    def __init__(self):
        self.share, self.one, self.two = share(), Script(), Script()
        position = {"t": {0: [0, 0], 1: [0, 0]}}
        self.collector = Collector(self.share, {"one": self.one, "two": self.two}, "session", position)
        self.pages = self.collector.pages(
            SimpleNamespace(stopping=False, paused=False, flows=[SimpleNamespace(name="f")])
        )
        self.ids, self.last = [], None

    def read_until(self, condition):
        def step():
            self.last = next(self.pages)
            self.ids += [event.data["id"] for event in self.last.shares[0]]
            return condition()

        until(step)

    def close(self):
        self.collector.close()


@pytest.fixture
def stream():
    with closing(Stream()) as opened:
        yield opened


@pytest.mark.parametrize("start", [2, 4], ids=["repeats", "skips"])
def test_a_portion_that_does_not_begin_at_the_position_is_refused_and_all_start_again(stream, start):
    stream.one.put(portion(0, 3))
    stream.read_until(lambda: stream.ids)
    stream.two.put(portion(start, 6))
    stream.read_until(lambda: stream.one.order == stream.two.order == [1, {"t/0": place(3), "t/1": place(0)}])
    stream.two.put(portion(3, 9))  # it was fetched before the others were told
    stream.two.put(portion(3, 5, epoch=1))
    stream.read_until(lambda: len(stream.ids) > 3)
    assert stream.ids == [0, 1, 2, 3, 4]
    assert stream.last.position["t"] == {0: [5, 0], 1: [0, 0]}


def test_it_has_not_caught_up_while_a_shard_has_no_reader_and_says_so_in_the_end(stream):
    stream.one.put(portion(0, 1, backlog=Backlog(0)))
    stream.read_until(lambda: stream.ids)
    assert (stream.last.backlog, stream.last.blocked) == (None, {})
    stream.share.stream.patience = 0
    stream.read_until(lambda: stream.last.blocked)
    assert "t/1, so their messages wait" in stream.last.blocked["f"]
    stream.share.stream.patience = 60
    stream.two.put(portion(0, 0, shard=1, backlog=Backlog(0)))
    stream.read_until(lambda: stream.last.backlog)
    assert (stream.last.backlog.size, stream.last.blocked) == (0, {})


def test_a_failure_names_its_node(stream):
    stream.two.put(Unavailable("No broker."))
    with pytest.raises(Unavailable, match=r"two cannot read its share\. No broker"):
        next(stream.pages)


def test_a_portion_crosses_processes_even_with_a_value_that_cannot_be_packed():
    deep = []
    for _ in range(1100):
        deep = [deep]
    sent = portion(0, 2, backlog=Backlog(7, "messages"))
    sent.page.events, sent.page.gaps = [Event("u", {"price": Decimal("1.50")}, aliases=["x"])], [Gap("Lost.")]
    assert Portion.unpacked(sent.packed()) == sent
    sent.page.shares[0][0].data["name"] = deep
    bad, good = Portion.unpacked(sent.packed()).page.shares[0]
    assert (bad.data, "nested too deeply" in bad.error, good) == ({"id": 0}, True, sent.page.shares[0][1])


def test_a_fetcher_serves_only_the_last_session_and_only_for_the_same_file():
    config = crdtsync.hub.parse(FILE)
    assert not is_shared(crdtsync.hub.parse(FILE.replace("join_group = true", "")), "a")
    with closing(Fetcher("two", lambda: DividedStream(part_of(config, 1), "a", None), str)) as fetcher:
        assert fetcher.read(["attach", "new", "one", share().terms]) == ["two"]
        with pytest.raises(Unavailable, match="another node reads"):
            fetcher.read(["fetch", "old", 0, {}])
        for other in (FILE + 'key = "sku"', FILE + "[entities.note]" + flow("a", "in", 'resource = "u"', "note")):
            with pytest.raises(Unavailable, match="two has other settings or flows"):
                fetcher.read(["attach", "newer", "one", share(other).terms])
