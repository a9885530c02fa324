"""A worker repeats its job, backs off when that fails, and stands back for other work only for a bounded time."""

from random import Random
from types import SimpleNamespace

import pytest

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.stages.core import signals
from crdtsync.hub.stages.core.signals import Backpressure, Watermarks, WritesInFlight
from crdtsync.hub.stages.core.worker import Worker, WorkerContext, backoff, message_for
from crdtsync.hub.store import state
from crdtsync.hub.tasks.lifecycle import conditions
from tests.hub.clock import clock
from tests.hub.helpers import worker_for

LIMITS = "backoff = 2\nbackoff_max = 5\nbreaker_failures = 3\nbreaker_pause = 100"


@pytest.fixture
def hub(driven):
    return driven(a=f"both\n{LIMITS}", b="both")


def test_the_wait_doubles_up_to_its_limit(hub):
    longest = SimpleNamespace(uniform=max)
    assert [backoff(hub.a.flow, failures, longest) for failures in (1, 2, 3, 5000)] == [2, 4, 5, 5]
    assert 1 <= backoff(hub.a.flow, 1, Random(1)) < 2


def test_the_breaker_opens_after_so_many_failures_in_a_row(hub):
    worker = worker_for(hub.pipeline, "out/a", hub.a.flow)
    for _ in range(2):
        found = [(worker.failed(Unavailable("It is down.")) == 100, worker.state) for _ in range(3)]
        assert (found, worker.error) == ([(False, "retrying"), (False, "retrying"), (True, "open")], "It is down.")
        worker.succeeded()
        assert (worker.state, worker.error) == ("running", "")


def test_a_systems_own_wait_is_kept(hub):
    assert worker_for(hub.pipeline, "out/a", hub.a.flow).failed(Unavailable("Later.", retry_after=70)) == 70


def test_a_worker_that_has_failed_is_not_shown_as_running_after_a_wait(hub):
    worker = worker_for(hub.pipeline, "out/a", hub.a.flow)
    worker.failed(Unavailable("It is down."))
    worker.wait_for(conditions.IDENTITY.about("a"))
    assert worker.status()["state"] == "waiting"
    worker.wait_for(None)
    assert (worker.state, "waiting_for" in worker.status()) == ("retrying", False)


@pytest.mark.parametrize(("error", "is_quoted"), [(KeyError("Ann"), False), (Unavailable("Ann"), True)])
def test_an_unexpected_error_does_not_quote_personal_data(error, is_quoted):
    config = SimpleNamespace(has_personal_data=lambda system: True, redact=lambda text: text)
    assert ("Ann" in message_for(config, "a", error)) == is_quoted


def test_a_message_is_redacted_before_it_is_shortened():
    config = SimpleNamespace(has_personal_data=lambda system: False, redact=lambda text: text.replace("secret", "*"))
    assert message_for(config, "a", Unavailable("x" * 997 + "secret" + "y" * 9)) == "x" * 997 + "*yy"


class Job:
    """It notes the connector of each run."""

    def __init__(self, hub, flows, check=lambda: None):
        context = WorkerContext(hub.pipeline.config, hub.store, hub.pipeline.stats).requiring(check)
        self.worker, self.connectors, self.error = Worker(context, "out/a", self.run, "a", flows), [], None
        self.worker.start(clock.virtual)

    def run(self, worker):
        self.connectors.append(worker.connector)
        yield 1
        if self.error:
            raise self.error

    def runs(self):
        """Return whether further runs begin once the one under way has ended."""
        clock.sleep(6)
        self.connectors.clear()
        clock.sleep(6)
        return bool(self.connectors)


@pytest.mark.parametrize("flows", [1, 2])
def test_a_pause_of_any_of_its_flows_stops_a_worker(hub, flows):
    job = Job(hub, [hub.b.flow, hub.a.flow][-flows:])
    first = job.worker.connector
    hub.store.rows.put(state.PAUSED + "a.item", True)
    assert (job.runs(), job.worker.state) == (False, "paused")
    hub.store.rows.delete(state.PAUSED + "a.item")
    assert (job.runs(), job.worker.state) == (True, "running")
    assert first not in job.connectors


def test_a_worker_waits_for_its_checks(hub):
    reasons = [conditions.IDENTITY.about("a")]
    job = Job(hub, [hub.a.flow], lambda: reasons[0])
    assert (job.runs(), job.worker.state) == (False, "waiting")
    reasons[0] = None
    assert job.runs()


def test_a_failed_job_is_repeated_with_a_new_connector(hub):
    job = Job(hub, [hub.a.flow])
    job.error = Unavailable("It is down.")
    clock.until(lambda: len(job.connectors) == 2, 10)
    assert job.connectors[0] is not job.connectors[1]


def test_a_worker_stops_with_its_term(hub):
    job = Job(hub, [hub.a.flow])
    job.worker.term = SimpleNamespace(is_over=True)
    assert not job.runs()


def test_a_watermark_says_who_waits_for_it():
    marks = Watermarks()
    assert (marks.is_behind("a", 5), marks.has_reached("a", 5), marks.is_awaited("a")) == (False, False, True)
    marks.await_time("a", 3)
    marks.advance("a", 4)
    assert (marks.is_behind("a", 5), marks.is_awaited("a")) == (True, True)
    marks.advance("a", 5)
    assert (marks.is_behind("a", 5), marks.has_reached("a", 5), marks.is_awaited("a")) == (False, True, False)


def test_a_watermark_is_urgent_only_until_the_time_that_is_both_awaited_and_hurried():
    marks = Watermarks()
    marks.await_time("a", 9)
    assert not marks.is_urgent("a")
    marks.hurry(5)
    assert (marks.is_urgent("a"), marks.is_urgent("b")) == (True, False)
    marks.advance("a", 5)
    assert (marks.is_urgent("a"), marks.is_awaited("a")) == (False, True)


def test_the_result_of_a_write_follows_its_record_through_renames_of_its_own_link():
    in_flight, items = (
        WritesInFlight(),
        [SimpleNamespace(renamed_to="", write=SimpleNamespace(key=key)) for key in "KL"],
    )
    in_flight.items["link"] = items
    in_flight.follow_renames([("link", "K", "M"), ("other", "L", "X"), ("link", "M", "N"), ("link", "K", "Y")])
    assert [item.renamed_to for item in items] == ["N", ""]


def test_a_record_that_changes_during_its_creation_gets_a_link_of_its_own():
    in_flight, creations = WritesInFlight(), SimpleNamespace(shared=dict.fromkeys("KLMN"))
    in_flight.creations["item"]["link"] = creations
    records = SimpleNamespace(expanded="K", moved="L", settled=SimpleNamespace(changed="M"))
    in_flight.note_changes(SimpleNamespace(entities={"item": records}))
    assert list(creations.shared) == ["N"]


def test_critical_flows_hold_other_work_up_only_for_a_while(hub):
    pressure, task = Backpressure(), worker_for(hub.pipeline)
    pressure.note_behind(["a", "b"])
    pressure.note_idle(["a"])
    steps = pressure.give_way(task)
    assert next(steps, None) is not None
    clock.sleep(signals.CRITICAL_WAIT_MAX)
    assert next(steps, None) is None
    pressure.note_idle(["b"])
    assert list(pressure.give_way(task)) == []


def test_a_backlog_holds_routine_work_up_only_for_a_while(hub):
    pressure, task, now = Backpressure(), worker_for(hub.pipeline), clock.monotonic()
    pressure.note_page(task, signals.BACKLOG_EVENTS - 1)
    assert pressure.backlog_end(now) < now
    pressure.note_page(task, signals.BACKLOG_EVENTS)
    assert pressure.backlog_end(now - signals.BACKLOG_WAIT_MAX) <= now < pressure.backlog_end(now)
