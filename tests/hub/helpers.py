"""Builds hub files for the systems in `fakes`, and reads the hub's state."""

import dataclasses

from crdtsync.hub.config.routes import consumer_name
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.packed import PackedEvent
from crdtsync.hub.runtime import merging
from crdtsync.hub.stages.core.worker import Worker, WorkerContext
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import cursors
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


def settle(running, systems):
    """Wait until every event is read and no flow has anything left to do."""
    rows, quiet = running.pipeline.state.rows, 0
    readers = {each.system for each in running.config.flows if each.inbound}
    consumers = {merging.consumer_names(entity)[0] for entity in running.config.entities}
    deadline = clock.monotonic() + 20
    while quiet < 3:
        assert clock.monotonic() < deadline, "the hub does not come to rest"
        clock.sleep(0.02)
        unread = any(rows.get(f"{state.POSITIONS}{name}/stream") != len(systems[name].log) for name in readers)
        idle = {info.name for info in running.node.consumers() if info.state == "streaming" and not info.lag}
        delivered = all(has_delivered(running, route, idle) for route in running.pipeline.routes.values())
        quiet = 0 if unread or not delivered or not idle >= consumers else quiet + 1


def has_delivered(running, route, idle_consumers):
    cursor = cursors.load(running.pipeline.state, route.flow.name, route.fingerprint)
    if cursor is not None:
        return not cursors.lag(running.pipeline.state, cursor).changes
    return not route.flow.outbound or consumer_name(route) in idle_consumers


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
