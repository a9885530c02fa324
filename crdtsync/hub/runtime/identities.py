"""Looks again at who a system is, renews the hub's mark there, and ends the wait after a restore.

Other tasks check their own connections.  This one covers the systems that have no connection to lose, and is the
only one that asks a system while there is a doubt.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from contextlib import closing, suppress

from crdtsync.hub.config.checks import connector_with_state, new_connector
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.operations.actions import deliver_all
from crdtsync.hub.recovery import restored_hub
from crdtsync.hub.rules.identity import known
from crdtsync.hub.rules.identity.witnesses import Witnesses
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.stages.core.identity_guard import QUOTA_SECONDS, Guard
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import REST, Worker, WorkerContext
from crdtsync.hub.stages.inbound.source import Source
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.stats import CHANGES
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.activity import Poll
from crdtsync.hub.tasks.steps import Steps

TICK_SECONDS = 0.25
MARK_SECONDS = 2.0  # at least between two marks, while there are changes
LOOK_SECONDS = 10.0  # between two looks at an idle system
LOOK_PAUSE_MAX = 300.0  # the same while a server shows no activity
RETRY_SECONDS = 2.0  # the same during a doubt, or after a failure
QUOTA_RETRY_SECONDS = 5.0


def expect_witnesses(config: HubConfig, store: State, witnesses: Witnesses) -> None:
    """Call it before any role starts, and before the first heartbeat."""
    beats = [beat["time"] for _, beat in store.rows.items(state.HEARTBEATS)]
    witnesses.state_time = min(max(beats, default=math.inf), store.clock.time())
    _expect(config.systems, store, witnesses)


def follow_systems(before: HubConfig, file: HubConfig, store: State, witnesses: Witnesses) -> None:
    """Forget what this process knows of the systems that a reload has removed or changed, as a restart would."""
    kept = {name for name, system in file.systems.items() if before.systems.get(name) == system}
    for system in before.systems.keys() - kept:
        witnesses.forget(system)
        store.shared_objects.pop(system, None)
    _expect(file.systems.keys() - kept, store, witnesses)


def _expect(systems: Iterable[str], store: State, witnesses: Witnesses) -> None:
    for system in systems:
        before = known.load(store, system)
        if before is not None and (before.left or store.rows.get(f"{state.POSITIONS}{system}/stream")):
            witnesses.expect(system)


def with_guard(
    pipeline: Pipeline, context: WorkerContext, system: str, workers: list[Worker], source: Source
) -> list[Worker]:
    """Return the tasks of a system, which have not started yet, and a watcher if any system can tell who it is."""
    config, cheap = pipeline.config, {}
    for name in config.systems:
        with closing(new_connector(config, name)) as connector:
            if connector.flows and connector.can("identity"):
                cheap[name] = connector.scans_cheaply
    if not cheap or not workers:
        return workers
    guard = None
    if system in cheap:
        notes = source.gaps.note_move, source.restarts.note, context.changed.set
        guard = Guard(pipeline, context.witnesses, system, *notes)
    for worker in workers:
        worker.guard = guard
    watcher = Watcher(pipeline, context, system, guard, source.has_read_until, is_cheap=cheap.get(system, False))
    return [*workers, watcher.worker]


class Watcher:
    def __init__(
        self,
        pipeline: Pipeline,
        context: WorkerContext,
        system: str,
        guard: Guard | None,
        has_read_until: Callable[[float], bool],
        *,
        is_cheap: bool,
    ) -> None:
        self._pipeline, self._system, self._guard, self._has_read_until = pipeline, system, guard, has_read_until
        self._flows = pipeline.config.whole.flows_of(system)
        self._outcomes = [(flow.name, *outcome) for flow in self._flows for outcome in CHANGES]
        self._mark_every = MARK_SECONDS if is_cheap else QUOTA_SECONDS
        self._look_every = LOOK_SECONDS if is_cheap else QUOTA_SECONDS
        self._retry_after = RETRY_SECONDS if is_cheap else QUOTA_RETRY_SECONDS
        self._changes, self._counted_at = pipeline.stats.sum_of(self._outcomes), pipeline.clock.time()
        self._busy = 0.0  # there were changes after this time, which no mark has followed yet
        self._busy_since = 0.0  # the first of those changes, by the monotonic clock
        self._looked_at, self._marked_at = -self._look_every, -self._mark_every
        self._has_failed = False
        self._activity = context.activity(system)
        self._poll = Poll([self._activity], follows_rows=True, pause_max=LOOK_PAUSE_MAX)
        self._edits = [(flow.name, *CHANGES[0]) for flow in self._flows if flow.inbound]
        self._marked_edits = -1  # their sum at the last mark
        self.worker = Worker(context, f"identity/{system}", self._run)

    def _run(self, worker: Worker) -> Steps[None]:
        updates = self._pipeline.stats.updates
        restored_hub.release(self._pipeline, self._system, self._has_read_until, self._deliver_all)
        if self._guard is not None:
            self._watch(self._guard, is_last=False)
        worker.succeeded()
        yield TICK_SECONDS
        if self._is_quiet(updates):
            yield from restored_hub.rest(self._pipeline.state, worker.woken, self._rest(worker, updates))
        if worker.stopping and self._guard is not None and not (worker.term and worker.term.is_over):
            self._watch(self._guard, is_last=True)

    def _deliver_all(self, flow: Flow) -> None:
        deliver_all(self._pipeline.state, flow.name, flow.entity, flow.batch_size)

    def _is_quiet(self, updates: int) -> bool:
        """Return whether only the next look is left to do.  Beside standbys, any connection can call for a mark."""
        pipeline, guard = self._pipeline, self._guard
        is_troubled = self._has_failed or (guard is not None and bool(guard.doubt or guard.has_waiting_mark))
        has_work = self._busy or is_troubled
        return not has_work and pipeline.stats.updates == updates and pipeline.layouts.standing.alone

    def _rest(self, worker: Worker, updates: int) -> Steps[None]:
        """Sleep until the next look or a change."""
        pipeline = self._pipeline
        seconds = self._looked_at + self._look_every - pipeline.clock.monotonic()
        is_skipped = seconds < -TICK_SECONDS  # as while the system is paused
        with pipeline.stats.counted.passed_on_to(worker.woken):
            if self._is_quiet(updates):
                yield from worker.rest(seconds=REST if is_skipped else seconds)
                self._counted_at = max(self._counted_at, pipeline.clock.time() - TICK_SECONDS)

    def _watch(self, guard: Guard, *, is_last: bool) -> None:
        self._count_changes()
        now = self._pipeline.clock.monotonic()
        is_troubled = bool(guard.doubt) or self._has_failed
        if is_last:
            if (self._busy or guard.is_mark_postponed) and not is_troubled:
                self._look(guard, leaves_mark=True)
            return
        wants_mark = bool(self._busy) and now >= self._mark_due()
        wants_mark |= guard.has_waiting_mark and now >= self._looked_at + self._retry_after
        is_due = now >= self._looked_at + (self._retry_after if is_troubled else self._look_every)
        if is_due and not (is_troubled or wants_mark or self._poll.take()):
            is_due, self._looked_at = False, now
        paused = (self._pipeline.state.is_paused(flow.name) for flow in self._flows)
        if (is_due or (wants_mark and not is_troubled)) and not all(paused):
            self._look(guard, leaves_mark=wants_mark)

    def _mark_due(self) -> float:
        """Deliveries alone share a later mark while the hub follows the log, which shows a restore too."""
        is_followed = bool(self._edits) and self._activity.is_watched
        has_no_edits = is_followed and self._pipeline.stats.sum_of(self._edits) == self._marked_edits
        return self._busy_since + self._look_every if has_no_edits else self._marked_at + self._mark_every

    def _count_changes(self) -> None:
        now, changes = self._pipeline.clock.time(), self._pipeline.stats.sum_of(self._outcomes)
        if changes != self._changes:
            self._busy_since = self._busy_since if self._busy else self._pipeline.clock.monotonic()
            self._busy = self._counted_at
        self._changes, self._counted_at = changes, now

    def _look(self, guard: Guard, *, leaves_mark: bool) -> None:
        """The tasks that need the system report its failures, so this one does not."""
        pipeline, self._has_failed = self._pipeline, True
        connector = connector_with_state(pipeline.config, self._system, pipeline.state)
        connector.term = self.worker.term
        with suppress(Unavailable), closing(connector):
            if leaves_mark:
                self._marked_edits = pipeline.stats.sum_of(self._edits)
                guard.renew_mark(connector, busy=self._busy, is_stopping=self.worker.stopping)
                self._busy, self._marked_at = 0, self._pipeline.clock.monotonic()
            else:
                guard.check(connector)
            self._has_failed = False
        self._looked_at = self._pipeline.clock.monotonic()
