"""A counter's values at the start count once, and all changes since then count, in whatever order they are read."""

from itertools import permutations

import pytest

from crdtsync.hub.kit.catalogue import Column
from crdtsync.hub.records.joining import OPENINGS, Joining
from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.driven import hub_file

SHARED = "fields = { x = 'lww', n = { merge = 'sum', start = 'shared' } }"
QUESTION = [("start", "n")]


def joining(driven, **openings):
    """Return a hub that has yet to read tables with these values."""
    hub = driven(SHARED, **dict.fromkeys(openings, "both"))
    for name, n in openings.items():
        getattr(hub, name).rows["K"] = {"n": n}
    Joining("item", list(hub.pipeline.routes.values())).refresh(hub.store)
    return hub


def add(table, amount):
    """Read an update of a table whose backfill is not complete."""
    old = table.rows["K"]["n"]
    table.put("K", n=old + amount).old = {"n": old}
    with table.filling():
        table.read()


def sides(hub):
    return {side["system"]: side["value"] for row in hub.open_conflicts for side in row["sides"]}


STEPS = {
    "a": lambda hub: hub.a.backfill(),
    "b": lambda hub: hub.b.backfill(),
    "A": lambda hub: add(hub.a, 1),
    "B": lambda hub: add(hub.b, 100),
}
ORDERS = ["".join(each) for each in permutations(STEPS) if each[0] in "aA"]


@pytest.mark.parametrize("order", ORDERS)
def test_equal_openings_count_once(driven, order):
    hub = joining(driven, a=10, b=10)
    for step in order:
        STEPS[step](hub)
    hub.assert_everywhere(K={"n": 111})
    assert (hub.questions, hub.rows(OPENINGS)) == ([], [])


@pytest.mark.parametrize("order", ["abAB", "ABab", "aABb"])
@pytest.mark.parametrize(("side", "total"), [("a", 111), ("b", 121)])
def test_different_openings_wait_for_an_answer_that_keeps_all_changes(driven, order, side, total):
    hub = joining(driven, a=10, b=20)
    for step in order:
        STEPS[step](hub)
    hub.sync()
    assert (hub.questions, sides(hub)) == (QUESTION, {"a": 10, "b": 20})
    assert (hub.a.rows["K"]["n"], hub.b.rows["K"]["n"]) == (11, 120)
    hub.resolve(side=side)
    hub.assert_everywhere(K={"n": total})
    assert (hub.questions, hub.closed) == ([], [("n", "resolved")])


def test_systems_that_agree_go_on_exchanging_their_changes(driven):
    hub = joining(driven, a=10, b=20, c=10)
    for table in hub.a, hub.b, hub.c:
        table.backfill()
    add(hub.a, 1)
    hub.sync()
    assert [table.rows["K"]["n"] for table in (hub.a, hub.b, hub.c)] == [11, 20, 11]
    assert (hub.questions, sides(hub)) == (QUESTION, {"a": 10, "b": 20, "c": 10})


def test_a_backlog_from_before_the_join_explains_a_difference(driven):
    hub = driven(SHARED)
    hub.a.backfill(K={"n": 10})
    hub.store.rows.put(state.BACKFILLS + "a.item", {"complete": hub.a.route.fingerprint, "done": 1})
    hub.a.put("K", n=13)
    clock.sleep(1)
    Joining("item", list(hub.pipeline.routes.values())).refresh(hub.store)
    hub.b.backfill(K={"n": 13})
    assert hub.questions == QUESTION
    hub.assert_everywhere(K={"n": 13})
    assert (hub.questions, hub.closed) == ([], [("n", "lapsed")])


@pytest.mark.parametrize(("opening", "questions"), [(10, []), (20, QUESTION)])
def test_openings_that_other_nodes_have_each_taken_for_the_first_count_once(driven, opening, questions):
    hub = joining(driven, a=10, b=opening)
    hub.stand(merging=False, systems="ab")
    hub.a.backfill()
    hub.b.backfill()
    add(hub.b, 100)
    hub.stand(systems="ab")
    hub.merge("K")
    assert (hub.records, hub.questions, hub.rows(OPENINGS)) == ({"K": {"n": 110}}, questions, [])


def test_the_values_of_new_rows_are_changes(driven):
    hub = joining(driven, a=0, b=0)
    for table in hub.a, hub.b:
        with table.filling():
            table.read(table.put("L", n=5))
    assert (hub.records, hub.questions) == ({"L": {"n": 10}}, [])


def test_an_insert_that_replaces_an_unread_old_row_is_an_opening(driven):
    hub = joining(driven, a=10, b=10)
    hub.a.backfill()
    with hub.b.filling():
        hub.b.read(hub.b.emit("K", {"n": 10}, type="insert"))
    assert hub.records == {"K": {"n": 10}}


def test_an_update_of_an_unread_old_row_does_not_revive_its_deleted_record(driven):
    hub = joining(driven, a=10, b=10)
    hub.a.backfill()
    hub.a.read(hub.a.delete("K"))
    add(hub.b, 1)
    hub.assert_everywhere()


def test_the_question_lapses_when_the_field_is_no_longer_a_counter(driven):
    hub = joining(driven, a=10, b=20)
    hub.a.backfill()
    hub.b.backfill()
    hub.restart(hub_file("fields = { x = 'lww', n = 'lww' }"))
    hub.merge("K")
    assert (hub.questions, hub.closed) == ([], [("n", "lapsed")])


def test_the_default_of_a_new_counter_counts_once(driven):
    hub = driven(SHARED, rows={"K": {"x": 1}})
    for table, amount in (hub.a, 1), (hub.b, 100):
        table.migrate(Column("n", "integer", default="5", has_default=True), added_at={"n": clock.time()})
        table.rows["K"]["n"] = 5
        add(table, amount)
    hub.assert_everywhere(K={"x": 1, "n": 106})
    assert hub.questions == []


def test_an_opening_that_another_node_has_taken_for_the_first_does_not_add_to_the_start(driven):
    hub = joining(driven, a=10, b=10)
    hub.stand(merging=False, systems="b")
    hub.b.backfill()
    on_their_way = {
        row.key: row.value for prefix in (OPENINGS, hub.b.route.link_prefix) for row in hub.store.bucket.items(prefix)
    }
    hub.store.rows.delete_all(on_their_way)
    hub.stand(systems="a")
    hub.a.backfill()
    add(hub.a, 1)
    hub.store.rows.put_packed(on_their_way)
    hub.merge("K")
    assert (hub.records, hub.questions) == ({"K": {"n": 11}}, [])
