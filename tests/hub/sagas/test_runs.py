"""How a run moves on, when it times out, and when it may be forgotten."""

from types import SimpleNamespace
from uuid import UUID

import pytest

from crdtsync.hub.spec import Step
from crdtsync.hub.stages.sagas import pruning
from crdtsync.hub.stages.sagas.census import Census
from crdtsync.hub.stages.sagas.runs import Run
from crdtsync.hub.stages.sagas.storage import latest
from crdtsync.hub.store.links.edit import NEVER

STEPS = [Step(name, "shop", "POST do", "POST undo" * (name in "ac")) for name in "abcd"]
NOW = 100 * pruning.DAY


def run_at(step, **details):
    """Return a run that is at this step.  Only the steps a and c have compensations."""
    return Run("running", str(UUID(int=1)), 1, STEPS, "abcd".index(step), **details)


def calls_to_the_end(run):
    calls = []
    while run.call:
        calls.append(run.call.name.replace("/compensation", "-"))
        run.succeed()
    return " ".join(calls)


@pytest.mark.parametrize(
    ("step", "event", "calls", "state", "kept"),
    [
        ("a", "fail", "", "compensated", ""),
        ("c", "fail", "a-", "compensated", "b"),
        ("d", "fail", "c- a-", "compensated", "b"),
        ("a", "cancel", "a-", "compensated", ""),
        ("b", "cancel", "b a-", "compensated", "b"),
        ("c", "cancel", "c- a-", "compensated", "b"),
        ("d", "cancel", "d", "completed", ""),
        ("b", "withdraw", "a-", "compensated", ""),
        ("c", "withdraw", "c- a-", "compensated", "b"),
        ("d", "withdraw", "c- a-", "compensated", "b"),
    ],
)
def test_every_step_that_may_have_been_done_is_compensated_or_named(step, event, calls, state, kept):
    getattr(run := run_at(step), event)("Why.")
    assert (calls_to_the_end(run), run.state, run.kept) == (calls, state, list(kept))
    assert bool(run.reason) == (state != "completed")


def failed_twice():
    run = run_at("d")
    for _ in range(3):
        run.fail("Why.")
    return run


def test_a_failed_run_is_compensated_only_once_all_its_compensations_are_made_up():
    run = failed_twice()
    run.make_up("a")
    assert (run.state, run.failed) == ("failed", ["c"])
    run.make_up("c")
    assert run.state == "compensated"


@pytest.mark.parametrize(
    ("steps", "calls", "state"), [(STEPS[::2], "c- a-", "compensated"), (STEPS[:1], "a-", "failed")]
)
def test_a_failed_run_calls_the_given_compensations_again(steps, calls, state):
    (run := failed_twice()).compensate_again(steps)
    assert (calls_to_the_end(run), run.state, run.kept) == (calls, state, ["b"])


def test_an_abandoned_run_leaves_its_compensations_to_a_person():
    calls = (run := run_at("d")).abandon("Why.")
    assert ([each.name for each in calls], run.state, run.kept) == (
        ["a/compensation", "c/compensation"],
        "failed",
        ["b"],
    )


def test_a_persons_permission_covers_only_its_doubt_and_the_present_call():
    run = run_at("a", doubt="expired", timeouts=2)
    run.retry(5)
    assert (run.allowed_at, run.ignores_cancellation, run.doubt, run.timeouts, run.known_since) == (
        5,
        False,
        None,
        0,
        5,
    )
    run.doubt = "cancelled"
    run.retry(6)
    assert (run.allowed_at, run.ignores_cancellation) == (5, True)
    run.succeed()
    assert (run.allowed_at, run.ignores_cancellation) == (0, False)


def test_a_records_values_are_kept_only_while_a_step_needs_them():
    run = run_at("a", values=b"v", personal="p", related=b"r")
    run.succeed()
    assert (run.values, run.personal, run.related) == (b"v", "p", b"r")
    run.fail("Why.")
    assert not (run.values or run.personal or run.related)


def test_each_call_and_each_new_key_has_an_id_of_its_own():
    run, ids = run_at("a"), []
    for change in [lambda: run.renew_key(run.call)] * 2 + [run.succeed, lambda: run.fail("Why."), run.succeed]:
        ids.append(run.call.id)
        change()
    assert len(set(ids)) == 5


def test_the_run_of_the_latest_coordinator_counts():
    versions = [Run(epoch=(number, node)) for number, node in ((1, "z"), (3, "a"), (2, "m"))]
    assert latest(versions).epoch == (3, "a")


@pytest.mark.parametrize(
    ("meanwhile", "is_due"),
    [
        (lambda census, run: None, True),
        (lambda census, run: census.note("1", "running", run), True),
        (lambda census, run: (run.succeed(), census.note("1", "running", run)), False),
        (lambda census, run: (run.cancel("Why."), census.note("1", "running", run)), False),
        (lambda census, run: census.postpone_deadlines(), False),
    ],
    ids=["nothing", "same call", "next step", "compensation", "pause"],
)
def test_each_call_gets_its_whole_timeout_and_no_more(meanwhile, is_due):
    times, run = [0], run_at("a")
    census = Census(SimpleNamespace(monotonic=lambda: times[-1]), 10)
    census.count("1", run), census.count("2", run_at("a", doubt="expired")), census.count("3", Run("completed"))
    times.append(5)
    meanwhile(census, run)
    times.append(10)
    assert census.timed_out() == ["1"] * is_due
    times.append(15)
    assert census.timed_out() == ["1"]


def test_a_run_that_changes_during_the_census_is_counted_once():
    census, done = Census(SimpleNamespace(monotonic=lambda: 0), 10), Run("completed")
    census.count("1", run_at("d"))
    census.note("1", "running", done), census.note("2", "running", done)
    census.count("2", done)
    census.is_complete = True
    assert {state: count for state, count in census.report()["states"].items() if count} == {"completed": 2}


@pytest.mark.parametrize(
    ("details", "is_pruned"),
    [
        ({}, True),
        ({"state": "failed"}, False),
        ({"hold": "Why."}, False),
        ({"is_gone": False}, False),
        ({"deleted_at": NEVER}, False),
        ({"deleted_at": NOW - pruning.KEPT_SECONDS + 1}, False),
        ({"updated": NOW - pruning.KEPT_SECONDS + 1}, False),
    ],
)
def test_only_the_settled_run_of_a_record_that_is_long_gone_is_pruned(monkeypatch, details, is_pruned):
    monkeypatch.setattr(pruning, "SLICE", 2)
    run = Run(**{"state": "completed", "is_gone": True, "deleted_at": NOW - pruning.KEPT_SECONDS - 1} | details)
    rows = SimpleNamespace(keys=lambda after: (key for key in "123" if key > after), run=lambda key: run)
    pruner = pruning.Pruner(rows, SimpleNamespace(time=lambda: NOW))
    assert [key for _ in range(3) for key in pruner.take()] == list("123" * is_pruned)


@pytest.mark.parametrize(("days", "may_be"), [(28, False), (29.5, True), (31, True)])
def test_a_key_may_have_had_a_pruned_run_a_day_before_this_clock_would_prune_it(days, may_be):
    assert (pruning.may_be_pruned(NOW - days * pruning.DAY, NOW), pruning.may_be_pruned(NEVER, NOW)) == (may_be, False)
