"""What the hub writes to a system that it does not read, and what it remembers of that."""

from collections import Counter

import pytest

from crdtsync.hub.connector import Result
from crdtsync.hub.recovery.restored_hub import VERSION_FLOOR
from crdtsync.hub.stages.outbound.one_way import OneWay
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import queues
from tests.hub.helpers import flow, system
from tests.hub.stepped import stepped_hubs

FILTER, MAP = 'where = "shown"', 'map = { name = "title" }'


def hub_file(keys):
    return "[entities.item]" + system("a") + system("b") + flow("a", "in") + flow("b", "out", keys)


@pytest.fixture
def stepped():
    with stepped_hubs() as make:
        yield make


@pytest.fixture
def start(stepped):
    def start(keys="", *, shown=True):
        hub = stepped(hub_file(keys))
        hub.read("a", name="Lamp", shown=shown)
        return hub

    return start


def only_name(data, record):
    return {"title": data["name"]}


@pytest.mark.parametrize("keys", [MAP, f'transform = "{__name__}:only_name"'], ids=["map", "transform"])
def test_a_change_of_a_field_that_is_not_sent_needs_no_write_unless_it_is_forced(start, keys):
    hub = start(keys)
    hub.deliver("b")
    hub.read("a", other=1)
    assert hub.plan("b") is None
    assert hub.plan("b", force=True).write.data == {"title": "Lamp"}


@pytest.mark.parametrize(
    "result", [None, Result("retry"), Result("rejected", "No.")], ids=["none", "retry", "rejected"]
)
def test_a_write_that_is_not_confirmed_does_not_count_as_sent(start, result):
    hub = start(MAP)
    item = hub.plan("b")
    if result is not None:
        hub.answer("b", item, result)
    hub.restart()
    again = hub.plan("b").write
    assert (again.id, again.is_first) == (item.write.id, True)


def test_a_value_is_sent_again_if_it_returns_after_a_write_without_an_answer(start):
    hub = start(MAP)
    hub.deliver("b")
    hub.read("a", name="Desk")
    hub.plan("b")
    hub.read("a", name="Lamp")
    hub.restart()
    write = hub.plan("b").write
    assert (write.data, write.is_first) == ({"title": "Lamp"}, False)


@pytest.mark.parametrize("is_answered", [True, False])
def test_a_record_that_leaves_the_filter_is_deleted_once(start, is_answered):
    hub = start(FILTER)
    (hub.deliver if is_answered else hub.plan)("b")
    hub.read("a", shown=False)
    assert hub.deliver("b").deleted
    hub.read("a", name="Desk")
    assert hub.plan("b") is None
    hub.read("a", name="Lamp", shown=True)
    assert hub.plan("b").write.data == {"name": "Lamp", "shown": True}


def test_a_record_that_never_met_the_filter_is_deleted_only_on_request(start):
    hub = start(FILTER, shown=False)
    assert hub.plan("b") is None and not hub.planner("b").may_have("K")
    assert hub.plan("b", force=True).write.deleted


def test_a_new_filter_deletes_what_the_flow_has_sent_without_one(start):
    hub = start(shown=False)
    hub.deliver("b")
    hub.restart(hub_file(FILTER))
    assert hub.deliver("b").deleted
    assert hub.plan("b") is None


@pytest.mark.parametrize("keys", ["", FILTER])
def test_a_flow_that_does_not_delete_still_erases(start, keys):
    hub = start(f"deletes = false\n{keys}")
    hub.deliver("b")
    hub.read("a", deleted=True)
    assert hub.plan("b") is None
    hub.erase()
    write = hub.plan("b").write
    assert (write.deleted, write.erase, write.data) == (True, True, {})


def test_a_key_that_the_hub_never_had_is_not_deleted_even_on_request(start):
    assert start().plan("b", "unknown", force=True) is None


def test_a_row_that_has_moved_is_remembered_under_its_new_key(start):
    hub = start(FILTER)
    hub.deliver("b")
    with hub.pipeline.work() as work:
        hub.planner("b").moved(work, "K", "L")
    assert [hub.planner("b").may_have(key) for key in "KL"] == [False, True]


def test_each_forced_write_is_newer_than_the_last_and_older_than_the_next_change(start):
    hub, writes = start(), []
    writes.append(hub.deliver("b"))
    for run in range(2):
        hub.store.rows.put(state.FORCED + "b.item", run)
        writes.append(hub.plan("b", force=True).write)
    hub.read("a", name="Desk")
    writes.append(hub.plan("b").write)
    versions = [write.version for write in writes]
    assert versions == sorted(set(versions)) and len({write.id for write in writes}) == 4
    assert [write.forced for write in writes] == [False, True, True, False]


def test_a_repair_is_newer_than_all_that_a_restored_hub_has_forgotten(start):
    hub = start()
    earlier = hub.store.rows.packed(state.merged_prefix("item"), ["K"])
    hub.read("a", name="Desk")
    hub.store.rows.put(VERSION_FLOOR, floor := hub.plan("b").write.version + 10**9)
    assert hub.plan("b", force=True).write.version > floor
    (rewound,) = hub.planner("b").plan(["K"], force=True, read=lambda _: earlier).items
    assert rewound.write.version < floor  # or the target would ignore the change that follows


def test_a_record_that_the_filter_cannot_judge_is_not_deleted(start):
    hub = start('where = "abs(shown) > `0`"', shown=1)
    hub.deliver("b")
    hub.read("a", shown="text")
    item = hub.plan("b")
    assert item.error and not item.write.deleted


def test_an_ignored_value_is_sent_once_more_to_the_same_record_and_then_reported(start):
    hub = start()
    planner, answer = OneWay(hub.pipeline, hub.route("b"), checks_answers=True), hub.event(name="Other", shown=True)
    answer.ref = 7

    def write(result):
        items, results = planner.plan(["K"]).items, [result]
        planner.confirm(items, results, Counter())
        return items[0].write.ref, results[0].status

    assert write(Result(event=answer)) == (None, "stale")
    assert queues.depth(hub.store, queues.outbox("b.item")) == 1 and not hub.letters()
    assert write(Result("retry")) == (7, "retry")
    assert write(Result(event=answer)) == (7, "rejected")
    assert [letter["ignored"] for letter in hub.letters()] == [["name"]]
    assert write(Result(event=hub.event(name="Lamp", shown=True))) == (None, "ok") and not hub.letters()
