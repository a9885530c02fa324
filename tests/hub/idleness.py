"""Waits until hubs are idle, on either clock."""

from contextlib import ExitStack

from crdtsync.hub.stages.core.worker import WAKE
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import trends
from crdtsync.hub.tasks.lifecycle.conditions import Awaited
from tests.hub.clock import clock

PATIENCE = 60  # seconds
QUIET_SECONDS = 1.25 * WAKE  # a task that has work under way takes its next step sooner
REPORTS = (state.HEARTBEATS, state.VERIFIED, state.METRICS, trends.LEVELS, trends.FLOWS)  # also of an idle hub


def settle(*hubs):
    """Wait until the hubs have read their systems' logs, and have dealt with all that those and their stores hold.

    That is so after a round in which each stream has reached the round's start, no task is left with a step to take,
    and nothing was stored but reports.  Work that only a timer starts is not awaited, such as a retry, a poll, a
    verification, a takeover or a look at a schema.  Nor is a task that the test has stalled, or a wait for that.
    It fails for a hub that keeps repeating a write, and for one with partitions, whose tasks wait within their steps.
    """
    hubs = [hub for hub in hubs if _workers(hub)]  # the node of a stopped one may be closed
    deadline = clock.monotonic() + PATIENCE
    while stored := _stored_in_a_round(hubs):
        assert clock.monotonic() < deadline, f"The hub does not come to rest. It has just stored {stored}."


def _stored_in_a_round(hubs):
    with ExitStack() as stack:
        watchers = [
            stack.enter_context(hub.node.watch(bucket=bucket, values=False))
            for hub in hubs
            for bucket in (hub.pipeline.state.name, hub.pipeline.state.log_name)
        ]
        began = {hub: hub.pipeline.clock.time() for hub in hubs}
        _until_none(lambda: [name for hub in hubs for name in _streams_before(hub, began[hub])])
        clock.sleep(QUIET_SECONDS)
        _until_none(lambda: [name for hub in hubs for name in _busy_tasks(hub)])
        keys = [change.key for each in watchers for change in iter(lambda each=each: each.next(0), None)]
    return [key for key in keys if not key.startswith(REPORTS)]


def _until_none(find_tasks):
    clock.until(lambda: not find_tasks(), PATIENCE, what=lambda: f"{find_tasks()} do not come to rest")


def _workers(hub):
    return [worker for of_role in list(hub._held.values()) for worker in of_role if not worker.has_ended]


def _is_stalled(worker):
    return clock.virtual is not None and not clock.virtual.may_step(worker)


def _is_stream(worker):
    return worker.name.startswith("stream/")


def _streams_before(hub, moment):
    """Return those that are reading, and may still bring an earlier change."""
    reading = (each for each in _workers(hub) if _is_stream(each) and each.state == "running" and not _is_stalled(each))
    return [each.name for each in reading if not each.context.progress.streams.has_reached(each.system, moment)]


def _busy_tasks(hub):
    workers = _workers(hub)
    busy = [each for each in workers if _has_step(each) and not _is_stalled(each)]
    waiting = [] if any(map(_is_stalled, workers)) else filter(_waits_for_the_hub, workers)
    return [each.name for each in (*busy, *waiting)]


def _has_step(worker):
    """Whether one is under way or due.  Those of a stream do not count, since it waits for its system in them."""
    return not _is_stream(worker) and (worker._steps.gi_running or not worker._time_left())


def _waits_for_the_hub(worker):
    waiting = worker.waits.current
    return waiting is not None and waiting.reason.condition.awaits in (Awaited.HUB, Awaited.COPY)
