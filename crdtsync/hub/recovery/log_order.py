"""Has a log read first where only that log can tell which record a row is.

A restored hub reads the logs that reach back far enough before those that do not.
Only the former show the changes of keys that the hub has forgotten.  Until it has read them, an update in another
database would reach the record that had the row's key before.  That may be another one, as after an exchange of keys.
"""

from __future__ import annotations

from collections.abc import Callable

from crdtsync.hub.config.ids import id_columns
from crdtsync.hub.config.routes import Route
from crdtsync.hub.recovery.lost_time import OUTDATED, RESTORED
from crdtsync.hub.recovery.open_gaps import open_gap
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import WAKE, Worker
from crdtsync.hub.stages.inbound.log_waits import LogWait
from crdtsync.hub.stages.inbound.restarts import Restarts
from crdtsync.hub.tasks.lifecycle.conditions import Reason
from crdtsync.hub.tasks.steps import Steps


class LogOrder:
    """Holds up the stream of one system, for at most as long as a `LogWait` does."""

    def __init__(self, pipeline: Pipeline, system: str) -> None:
        self._pipeline, self._store, self._system = pipeline, pipeline.state, system
        self._waits: dict[str, LogWait] = {}  # by the flow that is awaited

    def await_whole_logs(self, worker: Worker) -> Steps[None]:
        """Call it once a page's gaps are noted, and before its events are taken."""
        while not worker.stopping and (reason := self._reason_to_wait(worker)):
            worker.waits.note(reason)
            yield WAKE / 4

    def _reason_to_wait(self, worker: Worker) -> Reason | None:
        pipeline = self._pipeline
        if self._store.rows.get(RESTORED) is None:
            return None
        for name, noticed_at in list(self._store.rows.items(OUTDATED)):
            route = pipeline.routes.get(name)
            if route is None or route.flow.system == self._system or self._has_lost_log(route.flow):
                continue
            own = (each for each in pipeline.config.flows_about(route.flow.entity) if each.system == self._system)
            if any(pipeline.config.two_way(each) and self._has_lost_log(each) for each in own):
                wait = self._waits.setdefault(name, LogWait(pipeline, worker.context.progress, [route]))
                if reason := wait.reason_to_wait(noticed_at):
                    return reason
        return None

    def _has_lost_log(self, flow: Flow) -> bool:
        gap = open_gap(self._store, flow.name)
        return gap is not None and gap.lost_at > 0


def await_log_before_scan(
    pipeline: Pipeline, worker: Worker, route: Route, restarts: Restarts, await_log: Callable[[float], Steps[bool]]
) -> Steps[bool]:
    """Hold a scan up if a restore may have given lost local ids to new rows.  Returns False if it has to stop."""
    if not (route.exact and id_columns(pipeline.config, route.flow.system, route.flow.entity)):
        return True
    _ = worker.connector  # a new connection notices a restart
    gap = open_gap(pipeline.state, route.flow.name)
    is_in_doubt = restarts.is_unread(0) or (gap is not None and "restored" in gap.kinds)
    return not is_in_doubt or (yield from await_log(pipeline.clock.time()))
