"""Builds hub files for the systems in `fakes`, and reads the hub's state."""

import dataclasses

from crdtsync.hub.kit import codec
from crdtsync.hub.kit.packed import PackedEvent
from crdtsync.hub.stages.core.worker import Worker, WorkerContext
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.event_log import EventLog
from tests.hub.clock import clock


def until(condition, seconds=20, *, every=0, what=""):
    """Let the hub work until the condition holds.  It is `waiting.until` on the test's clock."""
    clock.until(condition, seconds, every=every, what=what)


def system(name, kind="Log", extra=""):
    return f'\n[systems.{name}]\ntype = "tests.hub.fakes:{kind}"\n{extra}\n'


def flow(name, direction, extra="", entity="item"):
    return f'\n[[flows]]\nsystem = "{name}"\nentity = "{entity}"\ndirection = "{direction}"\n{extra}\n'


def packed(event):
    """A copy of an event in the form that the compiled decoder of PostgreSQL's log makes."""
    copy = dataclasses.replace(event, data=codec.pack(event.data))
    copy.__class__ = PackedEvent
    return copy


def ready(running):
    """Return the hub once it follows every stream and has finished its backfills."""
    flows = [each for each in running.config.flows if each.inbound and each.backfill and each.system in running.roles]
    until(lambda: all(running.pipeline.state.rows.get(state.BACKFILLS + f.name, {}).get("finished") for f in flows))
    return running


def rows(running, prefix):
    return [row for _, row in running.pipeline.state.rows.items(prefix)]


def events(running):
    """Oldest first."""
    return [entry for *_, entries in reversed(list(EventLog(running.pipeline.state).pages())) for entry in entries]


def next_due(backlog):
    """The next batch of a `Backlog`, or None.  It passes over the empty one with which a first copy ends."""
    due = backlog.take()
    if due is not None and not due.keys and backlog._caught_up_at is not None:
        backlog.commit()
        return next_due(backlog)
    return due


def finish(steps):
    """Run a job's steps without their waits, and return its result."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            return end.value


def worker_for(pipeline, name="retention", flow=None):
    """One that is never started, for a test that steps a job itself."""
    context = WorkerContext(pipeline.config, pipeline.state, pipeline.stats)
    return Worker(context, name, print, flow.system if flow else "", [flow] if flow else None)
