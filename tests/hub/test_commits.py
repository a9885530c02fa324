"""What belongs to a record is stored in one batch, a position in the last, and no follower misses a record."""

from itertools import count
from types import SimpleNamespace

import pytest

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.runtime import requests
from crdtsync.hub.stages.commit import batches, followers
from crdtsync.hub.stages.commit.followers import FlowFollower, MapFollower, PageRoom
from crdtsync.hub.stages.commit.rows import Part
from crdtsync.hub.store.pieces import ids_in
from crdtsync.hub.tasks.steps import Signal
from tests.hub.clock import clock
from tests.hub.driven import hub_file
from tests.hub.helpers import flow

PREFIXES = {"maps": "item:", "due": "~hub/e/item/"}
POSITION = "~hub/test-position"
EXPANDED = "fields = { x = 'lww', tags = 'union' }"


@pytest.fixture
def small_batches(monkeypatch):
    monkeypatch.setattr(batches, "BATCH_BYTES", 1)


def test_a_page_that_is_cut_short_has_whole_records_and_no_position(driven, small_batches):
    for written in count():
        hub = driven(EXPANDED, a="in")
        page = [hub.a.put(key, x=1) for key in "KLM"]

        def read(hub=hub, page=page):
            hub.a.intake.apply(page, Origin("stream", clock.time()), {POSITION: 3})

        if not hub.is_killed(read, after_batches=written):
            assert written > len(page)
            return
        assert hub.store.rows.get(POSITION) is None
        assert list(hub.records) == hub.all_keys() == [each.key for each in hub.changes] == list("KLM")[:written]
        read()
        assert [each.key for each in hub.changes] == list("KLM")


def test_rows_that_may_be_repeated_come_before_the_records(driven, small_batches):
    hub = driven(EXPANDED, a="in")

    def write():
        with hub.pipeline.work() as work:
            work.early[POSITION] = 1
            work.record("item", "K").rows["~hub/of-the-record"] = 1

    assert hub.is_killed(write, after_batches=1)
    assert (hub.store.rows.get(POSITION), hub.store.rows.get("~hub/of-the-record")) == (1, None)


def test_a_rename_is_one_batch_however_large_it_is(driven, small_batches):
    for written in count():
        hub = driven(rows={"K": {"x": 1}})
        hub.a.move("K", "M")
        is_killed = hub.is_killed(hub.a.read, after_batches=written)
        assert [(key, hub.b.key_of(key)) for key in hub.records] in ([("K", "K")], [("M", "K")])
        if not is_killed:
            return


@pytest.mark.parametrize("number", [2, batches.SINGLE_ROWS_MAX + 2])
def test_a_batch_both_sets_and_deletes_rows(driven, number):
    hub = driven()
    hub.store.rows.put("~hub/t/old", 1)
    with hub.pipeline.work() as work:
        work.late |= {"~hub/t/old": None} | {f"~hub/t/{each}": each for each in range(number)}
    assert hub.rows("~hub/t/") == list(range(number))


def test_a_dict_replaces_the_one_before_it(driven):
    hub = driven(EXPANDED, a="in", rows={"K": {"x": {"p": 1}}})
    for value in {"q": 2}, {}:
        hub.a.read(hub.a.put("K", x=value))
        assert hub.records == {"K": {"x": value}}


def test_the_large_values_that_are_committed_during_a_sweep_are_noted(driven):
    hub = driven(a="in")
    with hub.pipeline.committer.noting_references() as ids:
        hub.a.read(hub.a.put("K", x="large" * 100_000))
    assert ids == set(ids_in(hub.reading().entity("item").row("K"))) != set()


def test_a_hub_that_nobody_merges_for_stores_no_edit(driven):
    hub = driven(rows={"K": {"x": 1}})
    hub.stand(merging=False, alone=True)
    with pytest.raises(Unavailable, match="not merging"):
        hub.a.read(hub.a.put("K", x=2))
    assert hub.a.link("K").known["x"] == 1


def test_an_edit_that_awaits_another_nodes_merge_is_not_overwritten(driven):
    hub = driven(rows={"K": {"x": 1}})
    hub.stand(merging=False, systems="b")
    hub.b.read(hub.b.put("K", x=2))
    assert (hub.b.deliver(), hub.records) == ([], {"K": {"x": 1}})


def test_a_link_that_got_its_own_row_counts_when_the_hub_is_alone_again(driven):
    hub = driven(rows={"K": {"x": 1}})
    hub.stand(systems="a")
    hub.a.read(hub.a.put("K", x=1))
    hub.stand(alone=True)
    assert hub.a.link("K").version == hub.a.log.version


# -- the followers of the feed


def follow(hub, handed_max=10):
    """Give the committer both kinds of follower, with consumers that have read everything."""
    maps, due = (hub.node.consumer(kind, prefix=prefix) for kind, prefix in PREFIXES.items())
    for consumer in maps, due:
        read_keys(consumer)
    committer = hub.pipeline.committer
    committer.map_followers["item"] = MapFollower(maps, "item", Signal())
    committer.flow_followers["item"]["b"] = FlowFollower(due, "item", hub.b.flow.link, handed_max, Signal())
    return committer.map_followers["item"], committer.flow_followers["item"]["b"]


def read_keys(consumer):
    keys = set()
    while batch := consumer.next(timeout=0):
        keys |= {change.key[-1] for change in batch}
        consumer.commit()
    return keys


def keys_for(follower):
    keys = read_keys(follower.consumer) | {key for page in follower.take_pages() for key in page}
    while follower.handed:
        keys.update(follower.take_handed())
    return keys


@pytest.mark.parametrize("entity", ["", EXPANDED])
@pytest.mark.parametrize("handed_max", [1, 10])
def test_a_flow_is_woken_for_every_record_that_is_due(driven, entity, handed_max):
    hub = driven(entity, rows={"K": {"x": 1}, "L": {"x": 1}})
    _, follower = follow(hub, handed_max=handed_max)
    hub.a.read(hub.a.put("K", x=2), hub.a.put("L", x=2))
    assert follower.news.is_set
    assert sum(keys.count("\0") + 1 for keys in follower.handed) <= handed_max
    assert keys_for(follower) == {"K", "L"}


def test_an_idle_follower_is_woken_even_by_a_batch_that_it_ignores(driven):
    hub = driven(rows={"K": {"x": 1}})
    maps, _ = follow(hub)
    maps.is_idle = True
    hub.a.read(hub.a.put("K", x=2))
    assert maps.news.is_set


def test_the_map_of_an_expanded_record_is_read_back(driven):
    hub = driven(EXPANDED, rows={"K": {"x": 1}})
    maps, _ = follow(hub)
    hub.a.read(hub.a.put("K", x=2))
    assert read_keys(maps.consumer) == {"K"}


def test_a_services_write_that_the_follower_has_yet_to_read_is_not_overwritten(driven):
    hub = driven("fields = { n = 'sum' }", rows={"K": {"n": 10}})
    follow(hub)
    hub.node.map("item:K")["n"] = 13
    hub.a.read(hub.a.put("K", n=110))
    assert hub.records == {"K": {"n": 113}}


@pytest.mark.parametrize("is_failing", [False, True])
def test_a_follower_gets_the_keys_of_movements_whose_merge_has_failed(driven, monkeypatch, is_failing):
    sales = "[systems.s]\ntype = 'tests.hub.fakes:Log'" + flow("s", "in", "key = 'sku'\nmovements = { field = 'n' }")
    hub = driven("fields = { n = 'ledger' }", a="in", b="in", more=sales, rows={"K": {"n": 10}})
    maps, _ = follow(hub)
    hub.s.emit("sale", {"sku": "K", "amount": 1})
    assert hub.is_killed(hub.s.read, after_batches=0 if is_failing else 9) == is_failing
    assert (maps.unmerged, maps.news.is_set) == (({"K"}, True) if is_failing else (set(), False))


def unit(*pages, due=(), changed=(), expanded=(), creator="a"):
    """Return as much of a unit of work as a follower looks at."""
    created = SimpleNamespace(link=creator, batches=[SimpleNamespace(rows=dict.fromkeys(keys, b"")) for keys in pages])
    settled = SimpleNamespace(due={"b": list(due)}, created=created, changed=dict.fromkeys(changed))
    return SimpleNamespace(entities={"item": SimpleNamespace(settled=settled, expanded=dict.fromkeys(expanded))})


def page_taker(handed_max=10):
    follower = FlowFollower(None, "item", "b", handed_max, Signal())
    follower.takes_pages = True
    return follower


def hand_over(follower, work, room=None, *, is_written=True):
    follower.hand_over(work, room or PageRoom())
    follower.end_unit(is_written=is_written)


def held_by(follower):
    handed = [key for _ in range(len(follower.handed)) for key in follower.take_handed()]
    return ["".join(page) for page in follower.take_pages()], "".join(handed)


def test_the_rows_of_a_unit_that_has_failed_are_not_delivered_from_memory():
    hand_over(follower := page_taker(), unit("KL"), is_written=False)
    assert held_by(follower) == ([], "KL")


def test_the_system_that_a_page_is_from_does_not_get_it():
    hand_over(follower := page_taker(), unit("KL", creator="b"))
    assert not follower.has_work


@pytest.mark.parametrize("how", ["changed", "expanded"])
@pytest.mark.parametrize("is_under_way", [False, True])
def test_a_record_that_changes_leaves_its_page(how, is_under_way):
    hand_over(follower := page_taker(), unit("KL"))
    pages = follower.take_pages() if is_under_way else []
    hand_over(follower, unit(**{how: "K"}))
    assert (list(map(list, pages or follower.take_pages())), follower.take_handed()) == ([["L"]], ["K"])


@pytest.mark.parametrize("limit", ["PAGES_MAX", "ALL_PAGES_MAX"])
def test_pages_without_room_are_handed_over_as_keys(monkeypatch, limit):
    monkeypatch.setattr(followers, limit, 2)
    follower, room = page_taker(), PageRoom()
    for keys in "KLM":
        hand_over(follower, unit(keys), room)
    assert held_by(follower) == (["K", "L"], "M")
    hand_over(follower, unit("N"), room)
    assert held_by(follower) == (["N"], "")


def test_spread_pages_lose_no_key():
    hand_over(follower := page_taker(), unit("KL", "M"))
    follower.spread_pages()
    assert held_by(follower) == ([], "KLM")


def test_a_full_follower_reads_the_batch_itself_until_it_has_room_again():
    follower, batch = page_taker(handed_max=2), [Part({}, "item", ["K"])]
    hand_over(follower, unit(due="KL"))
    assert follower.may_ignore(batch)
    hand_over(follower, unit("M"))
    assert (follower.may_ignore(batch), held_by(follower)) == (False, ([], "KL"))
    hand_over(follower, unit(due="N"))
    assert follower.may_ignore(batch)


def test_a_record_is_not_settled_without_a_link_that_only_another_nodes_file_has(driven):
    hub = driven(a="both", b="both", c="both", rows={"K": {"x": 1}})
    hub.c.put("K", x=2)
    hub.sync()
    text = hub_file(a="both", b="both", c="both")
    hub.restart(hub_file())
    hub.a.read(hub.a.put("K", y=1))
    hub.restart(text)
    assert hub.c.link("K").edits["x"].value == 2


def test_an_erasure_removes_the_copies_of_the_records_rows(driven):
    hub = driven(a="in")
    hub.stand(systems="a")
    hub.a.read(hub.a.put("K", x="secret"))
    requests.erase(hub.pipeline, "item", "K")
    copies = list(hub.pipeline.committer.copies.read(hub.node.name, ""))
    assert copies
    assert "secret" not in str(copies)
