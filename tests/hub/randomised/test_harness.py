"""The parts of the randomised test that could weaken it unnoticed."""

from unittest.mock import Mock

import pytest

from crdtsync.hub.safety.verification.source_pass import LOST_OR_DELETED
from tests.hub.randomised import rows
from tests.hub.randomised.column_types import AMOUNT, ID, TAG
from tests.hub.randomised.events.registry import EVENTS
from tests.hub.randomised.incidents import Incidents
from tests.hub.randomised.plan import Plan
from tests.hub.randomised.schema import Column, Table
from tests.hub.randomised.setups import KINDS, Setup
from tests.hub.randomised.shrinking import shrunk
from tests.hub.randomised.test_randomised import MIGRATING, QUICK, SEEDS

SCHEMA = {
    "tree": Table(
        "tree",
        {
            "id": Column("id", ID, ids_of="tree"),
            "tag": Column("tag", TAG),
            "parent": Column("parent", ID, ids_of="tree"),
            "size": Column("size", AMOUNT),
        },
    )
}
OF_MIGRATING_SEEDS = (
    "rename_table", "rename_column", "widen_type", "swap_table", "drop_foreign_key", "drop_cascade", "drop_unique_key",
    "drop_check", "drop_not_null", "drop_trigger", "drop_column", "drop_table", "change_primary_key", "narrow_type",
    "convert_values", "answer_to_follow", "answer_to_keep", "answer_for_always", "stop_hub", "kill_hub",
    "kill_and_start_hub",
)  # fmt: skip


def test_the_quick_seeds_have_each_kind_of_database_as_a_writer():
    assert {kind for seed in QUICK if Setup.of(seed).is_two_way for kind in Setup.of(seed).kinds} == set(KINDS)


def test_the_seeds_have_every_event_and_every_pair_of_kinds_in_both_ways():
    plans = [Plan.of(seed) for seed in SEEDS]
    assert {step.event for plan in plans for step in plan.steps} == set(EVENTS)
    assert len({(plan.setup.kinds[:2], plan.setup.starts_two_way) for plan in plans}) == 2 * len(KINDS) ** 2


@pytest.mark.parametrize("event", OF_MIGRATING_SEEDS)
def test_the_migrating_seeds_have_each_migration_in_each_kind_of_source_and_of_sync(event):
    setups = [plan.setup for plan in map(Plan.of, MIGRATING) if event in (step.event for step in plan.steps)]
    assert {setup.source for setup in setups} == set(KINDS)
    assert {setup.is_two_way for setup in setups} == {setup.is_one_kind for setup in setups} == {False, True}


@pytest.mark.parametrize(
    ("found", "difference"),
    [
        ([(8, "root", None, "0"), (7, "leaf", 8, None)], None),
        ([(1, "root", None, 0), (2, "leaf", 2, None)], "in tree, leaf: parent is 'leaf' instead of 'root'"),
        ([(1, "root", None, None), (2, "leaf", 1, None)], "in tree, root: size is None instead of 0"),
        ([(1, "root", None, 0)], "tree has 0 rows with the tag leaf instead of 1"),
        (
            [(1, "root", None, 0), (2, "leaf", 1, None), (3, "leaf", 1, None)],
            "tree has 2 rows with the tag leaf instead of 1",
        ),
    ],
)
def test_rows_are_compared_by_their_tags_and_along_their_references(found, difference):
    def tables(some):
        return {"tree": [dict(zip(SCHEMA["tree"].columns, row, strict=True)) for row in some]}

    expected = tables([(1, "root", None, 0), (2, "leaf", 1, None)])
    assert next(rows.differences(SCHEMA, expected, tables(found), is_exact=False), None) == difference


def test_a_row_under_a_former_key_is_surplus_but_one_with_an_old_value_is_not():
    table = Table("tree", SCHEMA["tree"].columns, key=("size",))

    def tables(*some):
        return {"tree": [dict(zip(("tag", "size", "parent"), row, strict=True)) for row in some]}

    expected = tables(("moved", 1, None), ("edited", 2, None), ("missing", 3, None))
    found = tables(("moved", 4, None), ("edited", "2", 7), ("deleted", 5, None))
    assert rows.surplus_tags(table, expected, found) == ["deleted", "moved"]


def test_the_operator_deletes_once_what_an_answer_has_kept_beside_lost_rows(monkeypatch):
    trial, site = Mock(**{"subsets.tables": (), "hub.conflicts.return_value": []}), Mock(kind="sqlite")
    incidents = Incidents(trial)
    monkeypatch.setattr(incidents, "_sites", lambda: {"copy": site})
    monkeypatch.setattr(incidents, "_table", lambda entity: Table(entity, SCHEMA["tree"].columns, key=("tag",)))
    results = [{"record": "tree:lost"}, {"record": "tree:deleted"}]
    sides = [{"system": name, "results": results} for name in ("copy", "hub")]
    part = {"entity": "tree", "key": "", "incident": True, "why": LOST_OR_DELETED, "sides": sides}
    incidents.begin()
    assert incidents._answer(part, {"tree": [{"tag": "lost"}]}) == "--side=hub"
    assert incidents.open.promised == results[:1]
    for found, deletions in ([], 0), ([{"tag": "deleted"}], 1), ([{"tag": "deleted"}], 1):
        site.read.return_value = found
        incidents.attend()
        assert site.run.call_count == deletions
    assert "('deleted')" in site.run.call_args.args[0]


def test_shrinking_keeps_only_the_steps_that_a_failure_needs():
    *_, last = shrunk(Plan.of(0), lambda plan: {2, 17, 30} <= {step.number for step in plan.steps})
    assert last == Plan.of(0).only({2, 17, 30})
