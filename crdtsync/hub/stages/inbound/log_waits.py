"""Lets a task of one system wait until the logs of other databases have been read."""

from __future__ import annotations

import math
from collections.abc import Iterable

from crdtsync.hub.config.routes import Route
from crdtsync.hub.recovery.gaps import FAILING_SECONDS_MAX
from crdtsync.hub.rules.presence import is_down
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.signals import Progress
from crdtsync.hub.stages.core.worker import WorkerContext
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.heartbeats import ask_for_news
from crdtsync.hub.tasks.lifecycle import conditions
from crdtsync.hub.tasks.lifecycle.conditions import Reason


def has_read_until(context: WorkerContext, system: str, moment: float) -> bool:
    """Return whether a system's stream has brought every change from before a time.  Another node may run it."""
    return has_read_all_until(context, [system], moment)


def has_read_all_until(context: WorkerContext, systems: Iterable[str], moment: float) -> bool:
    """The same for any number of systems, with one look at the heartbeats."""
    if not (behind := [each for each in systems if not context.progress.streams.has_reached(each, moment)]):
        return True
    ask_for_news(context.store, behind, moment)
    tasks = (task for _, beat in context.store.rows.items(state.HEARTBEATS) for task in beat["workers"].items())
    reached = {name for name, task in tasks if task.get("read_until", 0) >= moment}
    return all(f"stream/{system}" in reached for system in behind)


class LogWait:
    """For the logs of those `sources` that this node reads.  It gives up a minute after it has first had to wait."""

    def __init__(
        self, pipeline: Pipeline, progress: Progress, sources: Iterable[Route], *, awaits_offline: bool = True
    ) -> None:
        """Unless it `awaits_offline` databases, it gives those up at once, like a site that is away."""
        self._awaits_offline = awaits_offline
        self._pipeline, self._progress, self._deadline = pipeline, progress, math.inf
        self._flows = [each.flow for each in sources if each.exact and each.flow.inbound and not each.flow.dry_run]

    def reason_to_wait(self, moment: float) -> Reason | None:
        """Name a log that may still bring a change from before a time."""
        pipeline = self._pipeline
        here = (flow for flow in self._flows if flow.system in pipeline.layouts.standing.systems)
        behind = (flow for flow in here if not self._progress.streams.has_reached(flow.system, moment))
        if not self._awaits_offline:
            behind = (flow for flow in behind if not is_down(pipeline.config, pipeline.state, flow.system))
        if (flow := next((flow for flow in behind if not pipeline.state.is_paused(flow.name)), None)) is None:
            return None
        now = pipeline.clock.monotonic()
        self._deadline = min(self._deadline, now + FAILING_SECONDS_MAX)
        return conditions.LOG.about(flow.system) if now < self._deadline else None
