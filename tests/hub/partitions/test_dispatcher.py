"""The main hub's position never passes what a partition has stored, and a cut never divides a transaction."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from crdtsync.hub import parse
from crdtsync.hub.connector import Backlog, Event, Page, Unavailable
from crdtsync.hub.kit.shares import partition_of
from crdtsync.hub.stages.core.worker import Worker, WorkerContext
from crdtsync.hub.stages.partitions import cuts
from crdtsync.hub.stages.partitions.dispatcher import Dispatcher
from crdtsync.hub.stages.partitions.divider import Divider
from crdtsync.hub.stages.partitions.layout import main_part, partitioned_readers
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.stats import Stats
from crdtsync.hub.store.state import State
from tests.hub.helpers import flow
from tests.hub.scripted import row, system

FILE = "[entities.item]\npartitions = 2\nresource = 'item'\n[entities.note]\nresource = 'note'" + system("a", "Stream")
CONFIG = main_part(parse(FILE + flow("a", "in") + flow("a", "in", entity="note")))
KEYS = [next(key for key in "123456789" if partition_of(key, 2) == number) for number in range(2)]


def page(version=1, **details):
    return Page([replace(row(key, "item"), version=version) for key in KEYS], **details)


class Partition:
    """It stores a parcel only at the second call, as a busy one does."""

    def __init__(self):
        self.pages, self.serial, self.reached, self.is_down = [], 0, None, False

    def offer(self, session, parcel):
        self._parcel = parcel
        return False

    def wait(self, session):
        if self.is_down:
            raise Unavailable("It is down.")
        self.pages.append(self._parcel.page)
        self.serial = self._parcel.serial
        return True


class MainHub:
    def __init__(self, node):
        self.store, self.cuts, self.partitions = State(node), cuts.Cuts(), [Partition(), Partition()]
        self._worker = Worker(WorkerContext(CONFIG, self.store, Stats()), "stream/a", print, "a")
        exchange, flows = SimpleNamespace(cuts=self.cuts, attach=self._attach), partitioned_readers(CONFIG, "a")
        self.dispatcher = Dispatcher(self.store, Divider(CONFIG, "a", None), exchange, "a", flows)

    def _attach(self, number, *_):
        return (partition := self.partitions[number]), (partition.serial, partition.reached)

    def connect(self, *pages):
        """Return the main hub's part of each page."""
        with self.dispatcher.attached(self._worker):
            return [self.dispatcher.dispatch(each, None, self._worker) for each in pages]

    def is_at_cut(self):
        with self.cuts.still({"a"}, lambda: True) as is_still:
            return is_still


@pytest.fixture
def main(stages):
    return MainHub(stages.node)


def test_the_position_is_given_only_with_a_page_that_waits_for_all_partitions(main):
    own = main.connect(page(position=1, acknowledges=False), page(2), page(3, position=3, acknowledges=False))
    assert [each.position for each in own] == [None, 1, None]
    for partition, key in zip(main.partitions, KEYS, strict=True):
        events = [event for each in partition.pages for event in each.events]
        assert [(each.ref, each.version) for each in events] == [(key, 1), (key, 2), (key, 3)]


def test_a_partition_that_fails_keeps_the_position_back_and_allows_no_cut(main):
    main.partitions[1].is_down = True
    with pytest.raises(Unavailable, match="Partition 1"):
        main.connect(page(position=1))
    assert (main.store.rows.get(state.DISPATCHED + "a"), main.is_at_cut()) == (None, False)


def test_only_a_partition_that_has_gone_back_gets_a_gap_and_only_once(main):
    main.connect(page())
    earlier = main.partitions[1].serial
    main.connect(page(2))
    main.partitions[1].serial = earlier
    main.connect(Page(), Page())
    main.connect(Page())
    assert [[len(each.gaps) for each in partition.pages[2:]] for partition in main.partitions] == [[0] * 3, [1, 0, 0]]


@pytest.mark.parametrize(
    ("pages", "is_at_cut"),
    [
        ([], False),
        ([page(4)], False),
        ([Page(backlog=Backlog(1))], False),
        ([page(5, unfinished=True)], False),
        ([page(5)], True),
        ([Page()], True),
    ],
)
def test_there_is_no_cut_until_the_stream_has_passed_what_any_partition_has(main, pages, is_at_cut):
    for partition, reached in zip(main.partitions, (5, 3), strict=True):
        partition.serial, partition.reached = 1, reached
    main.connect(*pages)
    assert main.is_at_cut() == is_at_cut


def test_there_is_no_cut_until_the_main_hub_has_stored_its_own_part(main):
    assert not main.is_at_cut()
    (own,) = main.connect(Page([row("1", "note"), row("1", "item")]))
    assert ([each.resource for each in own.events], main.is_at_cut()) == (["note"], False)
    main.dispatcher.own_part_stored()
    assert main.is_at_cut()
    main.cuts.count_parcels(1)
    assert not main.is_at_cut()


@pytest.mark.parametrize(
    ("event", "shares"),
    [
        (Event("item", {"id": KEYS[1]}, id="e", previous={"id": KEYS[0]}), [[(True, "e/left")], [(False, "e")]]),
        (Event("item", {"id": KEYS[1]}, id="e", previous={"id": KEYS[1]}), [[], [(False, "e")]]),
        (Event("item", {"id": KEYS[1]}, id="e", previous={"id": None}), [[], [(False, "e")]]),
        (Event("item", {"id": KEYS[1]}, id="e", error="It is cut off."), [[(False, "e")], []]),
        (Event("item", {}, id="e", previous={"id": KEYS[1]}), [[(False, "e")], []]),
    ],
    ids=["new key", "same key", "new row", "unreadable", "no key"],
)
def test_only_a_change_of_key_deletes_the_record_in_its_former_partition(event, shares):
    own, found = Divider(CONFIG, "a", None).divide(Page([event]))
    assert (own, [[(each.deleted, each.id) for each in share] for share in found]) == ([], shares)
