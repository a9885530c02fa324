"""Rows that a flow leaves out or refuses, and rows under the key of a deleted record."""

import pytest

from crdtsync.hub.connector import Event
from crdtsync.hub.records.members import Members
from crdtsync.hub.stages.outbound.two_way import TwoWay
from crdtsync.hub.store.inventory import decisions
from crdtsync.hub.store.logs import verifications
from tests.hub import fakes
from tests.hub.clock import clock
from tests.hub.driven import as_echo, hub_file

FILTERED = "in\nwhere = 'shown'"
SHOWN = {"K": {"shown": True}}


@pytest.fixture
def hub(driven):
    return driven(a=FILTERED, b="out", rows=SHOWN)


def is_withdrawn(hub):
    return hub.merged("K").withdrawn


def test_a_row_that_leaves_the_filter_and_returns_is_logged_once_each_way(hub):
    for shown in False, False, True, True:
        hub.a.read(hub.a.put("K", shown=shown))
        assert is_withdrawn(hub) != shown
    logged = [(each.kind, each.system, each.was_withdrawn) for each in hub.changes[1:]]
    assert [each[:2] for each in logged] == [("withdraw", "a"), ("restore", "a")]


@pytest.mark.parametrize("states", [(False, True), (True, False), (False, True, False)])
def test_a_late_event_neither_withdraws_nor_restores(hub, states):
    events = [hub.a.put("K", shown=shown) for shown in states]
    late = events.pop(-2)
    for event in *events, late:
        hub.a.read(event)
    assert is_withdrawn(hub) != states[-1]


def test_a_column_that_was_not_sent_withdraws_nothing(hub):
    hub.a.read(hub.a.emit("K", {"x": 1}, type="update"))
    assert not is_withdrawn(hub)


def test_a_backfill_with_a_new_condition_withdraws_nothing(hub):
    hub.a.backfill(K={"shown": False})
    assert not is_withdrawn(hub)


@pytest.mark.parametrize(
    ("has_changed", "finished", "withdraws"), [(True, None, False), (True, 1, True), (False, None, True)]
)
def test_a_changed_flow_withdraws_nothing_until_it_is_verified(hub, has_changed, finished, withdraws):
    report = verifications.Report(hub.a.route.fingerprint, 0, has_changed, finished)
    verifications.store_report(hub.store, "a.item", report)
    hub.a.read(hub.a.put("K", shown=False))
    assert is_withdrawn(hub) == withdraws


def test_a_flow_without_deletions_withdraws_nothing(driven):
    hub = driven(a=f"{FILTERED}\ndeletes = false", b="out", rows=SHOWN)
    hub.a.read(hub.a.put("K", shown=False))
    assert not is_withdrawn(hub)


class Messages(fakes.Log):
    def lists_records(self, flow):
        return False


@pytest.mark.parametrize(("kind", "withdraws"), [("update", True), ("viewed", False)])
def test_in_a_stream_of_messages_only_an_update_withdraws(driven, kind, withdraws):
    hub = driven(a=FILTERED, b="out", kinds={"a": Messages}, rows=SHOWN)
    hub.a.read(hub.a.emit("K", {"shown": False}, type=kind))
    assert is_withdrawn(hub) == withdraws


def test_a_record_is_withdrawn_only_once_no_row_matches(driven):
    hub = driven(a=FILTERED, b=FILTERED, c="out", rows=SHOWN)
    hub.b.read(hub.b.put("K", shown=True))
    hub.a.read(hub.a.put("K", shown=False))
    assert not is_withdrawn(hub)
    hub.b.read(hub.b.put("K", shown=False))
    assert is_withdrawn(hub)


def test_another_row_with_the_same_key_withdraws_nothing(hub):
    hub.a.read(hub.a.emit("K", {"shown": False}, type="update", shares_key=True))
    assert not is_withdrawn(hub)


def test_a_row_that_changes_its_key_as_it_leaves_is_withdrawn(hub):
    hub.a.read(hub.a.move("K", "M", shown=False))
    assert [hub.merged(key).withdrawn for key in hub.records] == [True]


def test_a_row_that_never_matched_neither_withdraws_nor_deletes_another_systems_record(driven):
    hub = driven(a="in", b=FILTERED, c="out", rows=SHOWN)
    late = hub.b.put("K", shown=True, x=1)
    hub.b.read(hub.b.put("K", shown=False))
    assert not is_withdrawn(hub)
    hub.b.read(hub.b.delete("K"))
    hub.b.read(late)
    assert hub.records == SHOWN


@pytest.mark.parametrize("was_deleted_before", [False, True])
def test_the_deletion_of_a_row_that_the_backfill_has_yet_to_reach_counts(driven, was_deleted_before):
    hub = driven(a="in", b=FILTERED, rows=SHOWN)
    if was_deleted_before:
        hub.a.read(hub.a.delete("K"))
        hub.a.read(hub.a.emit("K", SHOWN["K"]))
    assert hub.records == SHOWN
    with hub.b.filling():
        hub.b.read(hub.b.emit("K", {}, deleted=True))
    assert hub.records == {}


# -- refusals


@pytest.mark.parametrize(
    ("first", "second", "age", "letters"),
    [(2e12, 2e9, 0, 1), (2e12, 2e9, 60, 0), (2e12, 1.9e12, 0, 0), (9e8, 7, 0, 0), (2e12, 0, 0, 0)],
)
def test_a_new_event_in_a_smaller_scale_of_versions_is_not_dropped_as_a_late_one(driven, first, second, age, letters):
    hub = driven(a="in", kinds={"a": fakes.Shop, "b": fakes.Shop}, b="both")
    hub.b.read(hub.b.emit("K", {"x": 1}, version=first))
    hub.b.read(hub.b.emit("K", {"x": 2}, version=second, time=clock.time() + 1 - age))
    assert (hub.records, len(hub.letters)) == ({"K": {"x": 1}}, letters)


@pytest.mark.parametrize(
    ("backfill", "kind", "attempts", "is_refused"),
    [
        ("false", "update", 0, True),
        ("false", "update", 1, False),
        ("false", "insert", 0, False),
        ("true", "update", 0, False),
    ],
)
def test_an_old_row_that_was_never_read_does_not_revive_a_deleted_record(driven, backfill, kind, attempts, is_refused):
    hub = driven(a="in", b=f"in\nbackfill = {backfill}", rows={"K": {"x": 1}})
    hub.a.read(hub.a.delete("K"))
    hub.b.read(hub.b.emit("K", {"x": 2}, type=kind), attempts=attempts)
    assert (hub.records, len(hub.letters)) == (({}, 1) if is_refused else ({"K": {"x": 2}}, 0))


def test_a_rule_sees_the_fields_that_an_event_has_not_sent(driven):
    hub = driven("rules = { differ = 'x != y' }", a="in", b="in", rows={"K": {"x": 1, "y": 2}})
    hub.b.read(hub.b.emit("K", {"x": 2}))
    assert (hub.records, len(hub.letters)) == ({"K": {"x": 1, "y": 2}}, 1)


def test_an_event_that_cannot_be_read_changes_nothing_and_holds_up_no_other(driven):
    hub = driven(a="in")
    hub.a.read(Event("", {"id": "K", "x": 1}, error="It is cut off."), Event("", {"x": 1}), hub.a.put("L", x=1))
    assert (list(hub.records), len(hub.letters)) == (["L"], 2)


def test_an_event_with_a_known_id_changes_nothing(driven):
    hub = driven(a="in")
    for x, id in (1, "first"), (2, "second"), (1, "first"):
        hub.a.read(hub.a.emit("K", {"x": x}, id=id))
    assert hub.records == {"K": {"x": 2}}


# -- backfills that meet a deleted record


@pytest.mark.parametrize(("was_read_completely", "records"), [(False, {}), (True, {"K": {"x": 2}})])
def test_a_backfill_revives_a_record_only_if_the_row_must_be_new(driven, was_read_completely, records):
    hub = driven(a="in", b="in", rows={"K": {"x": 1}})
    hub.a.read(hub.a.delete("K"))
    holder = {"system": "b", "was_read_completely": was_read_completely}
    hub.store.rows.put(decisions.DECISIONS + "item", {"holders": {hub.b.flow.link: holder}})
    hub.b.backfill(K={"x": 2})
    assert hub.records == records


def test_a_deletion_does_not_void_a_new_column_of_the_row_that_came_after_it(driven):
    hub = driven(a="in", rows={"K": {"x": 1}})
    hub.a.read(hub.a.delete("K"))
    hub.a.read(hub.a.put("K", x=2))
    hub.a.backfill(K={"x": 2, "y": 3})
    assert hub.records == {"K": {"x": 2, "y": 3}}


def test_a_deletion_does_not_void_the_nulls_of_another_systems_new_row(driven):
    hub = driven(a="in", b="in", rows={"K": {"x": 1}})
    hub.a.read(hub.a.delete("K"))
    hub.b.read(hub.b.put("K", x=2, y=None))
    assert hub.records == {"K": {"x": 2, "y": None}}


# -- subsets


@pytest.fixture
def branch(driven):
    """System b has added 3 to the counter of a row, which the hub has then taken out of its subset."""
    hub = driven("fields = { x = 'lww', n = 'sum' }", rows={"K": {"x": 1, "n": 10}})
    hub.b.put("K", n=13)
    hub.sync()
    hub.restart(hub_file("fields = { x = 'lww', n = 'sum' }", settings={"b": "subset = 'x = 2'"}))
    return hub


def test_a_removal_deletes_nothing_elsewhere_and_keeps_the_systems_share(branch):
    assert [write.deleted for write in branch.b.deliver()] == [True]
    branch.b.read()
    branch.a.read(branch.a.put("K", n=14))
    assert branch.records == {"K": {"x": 1, "n": 14}}


def test_a_forgotten_removal_deletes_nothing_elsewhere(branch):
    branch.b.read(as_echo(branch.b.delete("K")), follows_failure=True)
    assert branch.records == {"K": {"x": 1, "n": 13}}


@pytest.mark.parametrize("follows_failure", [False, True])
def test_the_applications_deletion_of_a_row_that_was_about_to_leave_counts(branch, follows_failure):
    branch.b.delete("K")
    branch.b.deliver()
    branch.b.read(follows_failure=follows_failure)
    assert branch.records == {}


@pytest.mark.parametrize(("kind", "total"), [("insert", 5), ("update", 13)])
def test_a_removed_row_that_somebody_puts_back_does_not_add_its_counter_again(branch, kind, total):
    branch.b.deliver()
    branch.b.read()
    branch.b.read(branch.b.emit("K", {"x": 1, "n": 5}, type=kind))
    assert branch.records["K"]["n"] == total


def test_a_new_row_under_the_key_of_ones_own_removed_row_is_refused(driven):
    hub = driven("key_clash = 'conflict'")
    hub.b.put("K", x=1)
    hub.sync()
    hub.restart(hub_file("key_clash = 'conflict'", settings={"b": "subset = 'x = 2'"}))
    hub.sync()
    hub.b.read(again := hub.b.put("K", x=2))
    assert (hub.records, len(hub.letters)) == ({"K": {"x": 1}}, 1)
    hub.b.read(again, attempts=1)
    assert hub.records == {"K": {"x": 2}}


def test_a_reference_that_the_hub_clears_before_a_removal_is_no_edit(branch):
    branch.b.deliver()
    branch.b.log.unread[0].version += 1
    cleared = as_echo(branch.b.emit("K", {"x": None, "n": 13}, version=branch.b.log.version, type="update"))
    branch.b.read(cleared)
    branch.b.read()
    assert branch.records == {"K": {"x": 1, "n": 13}}


def test_a_row_that_is_put_back_just_before_the_hubs_insert_does_not_add_its_counter_again(branch):
    branch.sync()
    Members(branch.store, "b").update("item", ["K"], [])
    branch.b.put("K", x=1, n=13)
    assert TwoWay(branch.pipeline, branch.b.route).plan(["K"]).items
    branch.b.read()
    assert branch.records["K"]["n"] == 13


def test_a_late_deletion_does_not_remove_a_row_that_is_back(branch):
    branch.b.deliver()
    removal = branch.b.log.unread[0]
    branch.b.read()
    branch.b.read(branch.b.put("K", x=1, n=13))
    branch.b.read(removal, follows_failure=True)
    assert branch.b.link("K").exists
