"""The task that asks a database server whether its schema has changed, for all others; see `tasks/activity.py`.

It stays connected, which keeps the system's sessions open for the tasks that come and go.  It also compares the
server's clock with the node's.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import closing

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors import connector_class
from crdtsync.hub.connectors.sql.connector import SqlServer
from crdtsync.hub.operations.clocks import CLOCK_AHEAD
from crdtsync.hub.rules.identity.checks import known_connector
from crdtsync.hub.stages.core.worker import Worker, WorkerContext
from crdtsync.hub.store.logs.heartbeats import Beats
from crdtsync.hub.tasks.activity import Poll, Report, rest_after
from crdtsync.hub.tasks.steps import Steps

LOOK_SECONDS = 1.0  # at least between two questions
PAUSE_WITH_STREAM, PAUSE_WITHOUT_STREAM = 30.0, 5.0  # s at most
RETRY_SECONDS = 2.0
CLOCK_SECONDS = 30.0  # at least between two readings of the server's clock
CLOCK_ERROR_MAX = 5.0  # s


def pulse_takers(context: WorkerContext, system: str) -> list[Worker]:
    """Return one task for a database server that has flows without a schedule."""
    config = context.config
    if config.partition is not None or all(flow.schedule for flow in config.whole.flows_of(system)):
        return []
    is_server = issubclass(connector_class(config.systems[system].type), SqlServer)
    return [PulseTaker(context, system).worker] if is_server else []


class Pulses:
    """Shares the activity of systems through the heartbeats, so that polls slow down on the other nodes too."""

    def __init__(self, context: WorkerContext) -> None:
        self._context = context

    def exchange(self, held: Collection[str], alive: Beats) -> dict[str, list[int]]:
        """Take the reports of the other hubs that are alive, and return this one's about the systems that it runs."""
        reports = {
            system: Report(beat["started"], *counts)
            for beat in alive.values()
            for system, counts in beat.get("pulses", {}).items()
        }
        own = {}
        for name, system in self._context.config.systems.items():
            activity = self._context.activity(name)
            activity.follow(None if name in held else reports.get(name))
            if alive and name in held and activity.is_watched and len(system.nodes) != 1:
                own[name] = [activity.migrations, activity.changes]
        return own


class PulseTaker:
    def __init__(self, context: WorkerContext, system: str) -> None:
        self._config, self._store, self._activity = context.config.whole, context.store, context.activity(system)
        self._flows = self._config.flows_of(system)
        self._is_read = self._activity.lacks_stream = any(flow.inbound for flow in self._flows)
        self._clock_due = 0.0  # by `clock.monotonic`
        self.worker = Worker(context, f"pulse/{system}", self._run, system)

    def _run(self, worker: Worker) -> Steps[None]:
        """The tasks that need the system report its outages, so this one does not."""
        try:
            if self._is_wanted():
                with closing(known_connector(self._config, worker.system, self._store)) as server:
                    assert isinstance(server, SqlServer)
                    yield from self._watch(server)
        except Unavailable:
            pass
        finally:
            self._activity.has_pulse = False
        worker.succeeded()
        yield RETRY_SECONDS

    def _is_wanted(self) -> bool:
        is_paused = all(self._store.is_paused(flow.name) for flow in self._flows)
        return not (is_paused or self.worker.stopping or self.worker.is_in_doubt)

    def _watch(self, server: SqlServer) -> Steps[None]:
        activity, worker, seen = self._activity, self.worker, None
        pause_max = PAUSE_WITH_STREAM if self._is_read else PAUSE_WITHOUT_STREAM
        poll = Poll([activity], follows_rows=True, pause_max=pause_max)
        while self._is_wanted():
            activity.changed.clear()
            if not poll.take():
                yield from worker.rest(activity.changed, seconds=LOOK_SECONDS)
                continue
            started = activity.clock.monotonic()
            if (pulse := server.pulse()) != seen:
                activity.note_migration()
            seen, activity.has_pulse = pulse, True
            if self._is_read and started >= self._clock_due:
                self._compare_clocks(server)
            if self._is_read and (reason := server.standstill()):
                worker.failed(Unavailable(reason))
            else:
                worker.succeeded()
            yield rest_after(activity.clock.monotonic() - started, LOOK_SECONDS)

    def _compare_clocks(self, server: SqlServer) -> None:
        """The server reads its clock at some time during the request, so a slow answer proves no error."""
        clock, details = self._activity.clock, self.worker.details
        asked, theirs, answered = clock.time(), server.server_time(), clock.time()
        if theirs is None or asked - CLOCK_ERROR_MAX <= theirs <= answered + CLOCK_ERROR_MAX:
            details.pop(CLOCK_AHEAD, None)
        else:
            details[CLOCK_AHEAD] = round(theirs - (asked + answered) / 2)
        self._clock_due = clock.monotonic() + CLOCK_SECONDS
