"""The parts of the randomised test that could weaken it unnoticed."""

from concurrent.futures import ThreadPoolExecutor
from itertools import combinations
from unittest.mock import Mock

import pytest

from crdtsync.hub.safety.verification.source_pass import LOST_OR_DELETED
from tests.hub.clock import clock
from tests.hub.randomised import backups, rows, test_servers, test_virtual_time
from tests.hub.randomised.column_types import AMOUNT, ID, TAG
from tests.hub.randomised.events.preparation import MIGRATIONS
from tests.hub.randomised.events.registry import EVENTS
from tests.hub.randomised.incidents import Incidents
from tests.hub.randomised.plan import Plan
from tests.hub.randomised.schema import Column, Table
from tests.hub.randomised.setups import CHANCES, EXCLUSIONS, KINDS, POSTGRES, SQLITE, Setup
from tests.hub.randomised.shrinking import shrunk
from tests.hub.randomised.trial import trial_of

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
OF_SERVERS = {
    "restart_server", "lose_an_answer", "hold_row", "await_overtaking", "release_rows", "begin_report", "end_report",
    "add_enum_value", "rename_enum_value", "remove_enum_value", "add_partition", "attach_partition", "detach_partition",
    "drop_partition", "add_check", "widen_column", "change_default",
}  # fmt: skip


@pytest.fixture(scope="module")
def server_plans():
    return [Plan.of(seed, is_virtual=False) for seed in range(2000)]


def events_of(plans):
    return {step.event for plan in plans for step in plan.steps}


def test_the_quick_seeds_have_each_kind_of_database_as_a_writer():
    assert {kind for seed in test_servers.QUICK for kind in Setup.of(seed, is_virtual=False).writers} == set(KINDS)


def test_the_seeds_on_servers_have_every_event_and_every_pair_of_kinds_in_both_ways(server_plans):
    assert events_of(server_plans) == set(EVENTS)
    pairs = {(plan.setup.kinds[:2], plan.setup.starts_two_way) for plan in server_plans}
    assert len(pairs) == 2 * (len(KINDS) ** 2 - 1) and ((SQLITE, SQLITE), True) not in pairs


def test_virtual_time_has_every_event_that_needs_no_server():
    plans = (Plan.of(seed, is_virtual=True) for seed in test_virtual_time.SEEDS)
    assert events_of(plans) == set(EVENTS) - OF_SERVERS


def test_each_kind_of_source_has_each_migration_that_it_can_have(server_plans):
    for kind in KINDS:
        setup = Setup((kind, kind), reshapes=True)
        possible = {name for name in MIGRATIONS if EVENTS[name].when(setup)}
        assert possible <= events_of(plan for plan in server_plans if plan.setup.source == kind)


def test_any_two_features_meet_unless_they_exclude_each_other():
    setups = [Setup.of(seed, is_virtual=seed % 2 == 0) for seed in range(10_000)]
    names = sorted(["is_virtual", *CHANCES])
    met = {pair for setup in setups for pair in combinations([name for name in names if getattr(setup, name)], 2)}
    excluded = {tuple(sorted((name, other))) for name, others in EXCLUSIONS.items() for other in others}
    assert set(combinations(names, 2)) - met == excluded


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
    found = tables(("moved", 4, None), ("moved", 1, None), ("edited", "2", 7), ("deleted", 5, None))
    assert [(row["tag"], row["size"]) for row in rows.surplus_rows(table, expected, found)] == [
        ("moved", 4),
        ("deleted", 5),
    ]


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
    whole = Plan.with_events(0, None, ["write"] * 40)
    *_, last = shrunk(whole, lambda plan: {2, 17, 30} <= {step.number for step in plan.steps})
    assert last == whole.only({2, 17, 30})


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("reader", ["backup", "comparison"])
def test_pg_dump_may_meet_a_table_that_is_being_dropped(reader, postgres_server, tmp_path):
    plan = Plan(1, Setup((POSTGRES,) * 2), ())
    with trial_of(plan, tmp_path, lambda _: postgres_server, 30) as trial, ThreadPoolExecutor() as pool:
        copy = trial.sites[1]
        for statement in "CREATE TABLE old (size int)", "BEGIN", "DROP TABLE old":
            copy.run(statement)
        result = pool.submit(backups.dump, copy) if reader == "backup" else pool.submit(trial.wrong_databases)
        try:
            clock.until(lambda: copy.run("SELECT 1 FROM pg_locks WHERE NOT granted"), 30)
        finally:
            copy.run("COMMIT")
        if reader == "backup":
            assert b"dump complete" in result.result()
        else:
            (sentence,) = result.result()
            assert "cannot be compared" in sentence and "does not exist" in sentence
            assert trial.wrong_databases() == []
