"""A task that repeats one job, with exponential backoff and a circuit breaker when the job fails."""

from __future__ import annotations

import copy
import logging
import threading
import traceback
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from random import Random
from typing import Any

from crdtsync import errors
from crdtsync.hub.connector import Connector, Unavailable
from crdtsync.hub.kit.connector_faults import ConnectorBug, describe
from crdtsync.hub.kit.duties import Duty, current_duty
from crdtsync.hub.kit.terms import current_term
from crdtsync.hub.kit.waiting import is_stopping
from crdtsync.hub.records.stored import read_merged
from crdtsync.hub.rules.identity.witnesses import Witnesses
from crdtsync.hub.rules.ids.connecting import connect
from crdtsync.hub.rules.migrations.emptied_columns import InPartition
from crdtsync.hub.rules.migrations.partitions import PartitionTracker
from crdtsync.hub.rules.migrations.tracker import Tracker
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.stages.core.identity_guard import Guard
from crdtsync.hub.stages.core.signals import Backpressure, Progress
from crdtsync.hub.store.logs.stats import Stats
from crdtsync.hub.store.state import PAUSED, State, merged_prefix
from crdtsync.hub.tasks.activity import Activity
from crdtsync.hub.tasks.lifecycle import conditions
from crdtsync.hub.tasks.lifecycle.conditions import Check, Reason, first_reason, reason_behind
from crdtsync.hub.tasks.lifecycle.waits import WaitTracker
from crdtsync.hub.tasks.steps import Signal, Steps, Task, Wait

log = logging.getLogger("crdtsync.hub")

WAKE = 0.2  # s between two looks of a task that has work under way
REST = 5.0  # s after which an idle task looks again, although no signal has woken it
DEFAULTS = Flow("", "", "in")
DUTIES = {  # by the first part of a task's name
    **dict.fromkeys(("out", "writer"), Duty.DELIVERY),
    **dict.fromkeys(("stream", "pulse", "identity", "triggers"), Duty.WATCH),
}


def backoff(flow: Flow, failures: int, random: Random) -> float:
    """Seconds to wait after so many failures in a row, with jitter."""
    return min(flow.backoff * 2.0 ** min(failures - 1, 40), flow.backoff_max) * random.uniform(0.5, 1)


def explain(error: Exception) -> str:
    """A failure for the log and the status.  One that nobody expected is named with its place in the code."""
    if isinstance(error, Unavailable | errors.CrdtsyncError):
        return str(error)
    if isinstance(error, ConnectorBug):
        return f"The connector has a bug: {error}"
    return describe(error)


def message_for(config: HubConfig, system: str, error: Exception) -> str:
    """A failure as the log and the status may show it.  An unexpected one may quote a record with personal data."""
    expected = isinstance(error, Unavailable | errors.CrdtsyncError | ConnectorBug | OSError)
    if expected or not config.has_personal_data(system):
        text = explain(error)
    else:
        text = f"{describe(error).partition(': ')[0]}. Its message is left out, since it may hold personal data."
    return config.redact(text).strip()[:1000]


def has_record(store: State, entity: str, key: str) -> bool:
    (row,) = store.rows.packed(merged_prefix(entity), [key])
    return read_merged(row).exists


Job = Callable[["Worker"], Steps[None] | None]  # only the jobs of partitions return None; see `Worker.sleep`


class WorkerContext:
    """What the workers of one hub share, and the signals between them."""

    def __init__(self, config: HubConfig, store: State, stats: Stats, in_partition: InPartition | None = None) -> None:
        self.config, self.store, self.stats, self._in_partition = config, store, stats, in_partition
        self.started = store.clock.time()  # a reload keeps it
        self.backpressure, self.progress, self.witnesses = Backpressure(), Progress(), Witnesses(store.clock)
        self.schema_changes: Counter[str] = Counter()  # by system, how often the hub has changed its schema
        self.connections: Counter[str] = Counter()  # by system, how often a task has connected to it
        self._trackers: dict[str, Tracker] = {}
        self._activities: dict[str, Activity] = {}
        # Wakes every worker that rests.  It is set for rare events, such as a pause or the end of a doubt.
        self.changed = Signal()
        self.checks: tuple[Check, ...] = ()  # its workers start their jobs only while none of these gives a reason

    def tracker(self, system: str) -> Tracker:
        """Return the one that the tasks of a system share."""
        kind = Tracker if self.config.partition is None else PartitionTracker
        tracker = self._trackers.get(system)
        return tracker or self._trackers.setdefault(system, kind(self.config, self.store, system, self._in_partition))

    def activity(self, system: str) -> Activity:
        return self._activities.get(system) or self._activities.setdefault(system, Activity(self.store.clock))

    def requiring(self, check: Check) -> WorkerContext:
        """Return a context whose workers also wait for this check.  Set `changed` when the check's answer changes.

        It does not follow a later `configure`, after which all workers are built again.
        """
        context = copy.copy(self)
        context.checks = (*self.checks, check)
        return context

    def configure(self, config: HubConfig) -> None:
        """Take other entities and flows.  No worker of a role may be running."""
        self.config, self.progress = config, Progress()
        self._trackers = {}
        self.backpressure.note_all_idle()


class Worker(Task):
    """`job` is run again and again.  It returns when it has nothing more to do for now, and soon after `stop`.

    States: `running`, `paused`, `waiting`, `retrying`, `open` (the circuit breaker), `fallback` (to scheduled batches).
    """

    def __init__(
        self,
        context: WorkerContext,
        name: str,
        job: Job,
        system: str = "",
        flows: list[Flow] | None = None,
        lane: str = "",
    ) -> None:
        super().__init__(name, self._run(), context.store.clock, lane)
        self.context, self.system, self.flows = context, system, flows or []
        self.state, self.error, self.failures, self.succeeded_at = "running", "", 0, 0.0
        self.details: dict[str, Any] = {}  # what its job adds to its status
        self.waits = WaitTracker(self.clock)
        self._checks = (self._doubt, *context.checks)
        self.lender: Worker | None = None  # that does its job for now
        self.term = current_term.get()  # of its role.  Set it before `start`; a thread that another makes inherits it
        self.guard: Guard | None = None  # of its system, if that can tell who it is.  Set it before `start`
        self.stand_in: Connector | None = None  # while it is set, `connector` returns it
        self.has_record: Callable[[Flow, str], bool] = lambda flow, key: has_record(context.store, flow.entity, key)
        self.woken = Signal()  # ends its `rest`
        self._job, self._stopping = job, threading.Event()
        self._connector: Connector | None = None

    @property
    def connector(self) -> Connector:
        """This worker's instance, which is replaced after a failure.

        Raises Unavailable if the system cannot be shown to be the one that the hub knows.
        """
        if (lender := self.lender) is not None:
            return lender.connector
        if self.stand_in is not None:
            return self.stand_in
        if self.guard is not None:
            self.guard.require_no_doubt()
        if self._connector is None:
            self._connector = connect(self.context.config, self.system, self.context.store, self.has_record)
            try:
                self._admit(self._connector)
            except BaseException:
                self.disconnect()
                raise
            self.context.connections[self.system] += 1
        return self._connector

    def _admit(self, connector: Connector) -> None:
        """Stored webhooks need no connection, so only a doubt holds them up, and not a system that is down."""
        try:
            if self.guard is not None:
                self.guard.admit(connector, has_failed=self.failures > 0)
        except Unavailable:
            if self.is_in_doubt or not self.name.startswith("inbox/"):
                raise

    @property
    def is_in_doubt(self) -> bool:
        return self.guard is not None and bool(self.guard.doubt)

    def _doubt(self) -> Reason | None:
        return conditions.IDENTITY.about(self.guard.system) if self.guard and self.guard.doubt else None

    @property
    def stopping(self) -> bool:
        return self._is_stopped or (self.term is not None and self.term.is_over)

    @property
    def paused(self) -> bool:
        if len(self.flows) < 2:
            return any(self.context.store.is_paused(flow.name) for flow in self.flows)
        paused = {key.removeprefix(PAUSED) for key in self.context.store.bucket.keys(PAUSED)}
        return bool(paused) and any(flow.name in paused for flow in self.flows)

    def stop(self) -> None:
        self._stopping.set()
        super().stop()

    def sleep(self, seconds: float) -> None:
        """Block the lane.  It is for the jobs of partitions, which wait for other threads and processes anyway."""
        self._stopping.wait(seconds)

    def rest(self, *signals: Signal, seconds: float = REST) -> Steps[None]:
        """Wait until one of the signals is set, or `woken`.  The caller clears its own signals."""
        with ExitStack() as stack:
            for signal in signals:
                stack.enter_context(signal.passed_on_to(self.woken))
            yield 0 if any(signal.is_set for signal in signals) else Wait(self.woken, min(seconds, REST))
        self.woken.clear()

    def yield_to_critical(self) -> Steps[None]:
        return self.context.backpressure.give_way(self)

    def succeeded(self) -> None:
        if self.failures:
            log.info("%s works again", self.name, extra={"notice": True})
        self.state, self.error, self.failures, self.succeeded_at = "running", "", 0, self.clock.time()
        self.waits.note(None)

    def wait_for(self, reason: Reason | None) -> None:
        """Show it as `waiting` for this reason.  None ends a wait or a pause."""
        if reason is not None:
            self.waits.note(reason)
            self.state = "waiting"
            return
        if self.state in ("paused", "waiting"):
            self.state = "retrying" if self.failures else "running"
        self.waits.note(None)

    def show_paused(self) -> None:
        self.state = "paused"
        self.waits.note(None)

    def warn(self, warnings: list[str]) -> None:
        """Replace its warnings in the hub's status, and log the new ones."""
        for text in warnings:
            if text not in self.details.get("warnings", ()):
                log.warning("%s", text)
        self.details["warnings"] = warnings

    def status(self) -> dict[str, Any]:
        state, waiting = self.state, self.waits.current
        if (lender := self.lender) is not None and (of_lender := lender.waits.current) is not None:
            state, waiting = ("paused", None) if self.paused else ("waiting", of_lender)
        status = {"state": state, "error": self.error, "failures": self.failures, "succeeded": self.succeeded_at}
        return status | ({} if waiting is None else {"waiting_for": waiting.as_row()}) | self.details

    def disconnect(self) -> None:
        connector, self._connector = self._connector, None
        try:
            if connector is not None:
                connector.close()
        except Exception as error:
            log.debug("%s: closing failed: %s", self.name, type(error).__name__)

    def _run(self) -> Steps[None]:
        current_term.set(self.term)
        current_duty.set(DUTIES.get(self.name.partition("/")[0], Duty.BACKGROUND))
        is_stopping.set(lambda: self.stopping)
        with self.context.changed.passed_on_to(self.woken):
            yield from self._repeat_job()
        self.disconnect()

    def _repeat_job(self) -> Steps[None]:
        while not self.stopping:
            try:
                if self.lender is not None:
                    yield from self._job(self) or ()
                elif self.paused:
                    self.show_paused()
                    self.disconnect()
                    yield from self.rest()
                elif (reason := first_reason(self._checks)) is not None:
                    self.wait_for(reason)
                    self.disconnect()
                    yield from self.rest()
                else:
                    self.wait_for(None)
                    yield from self._job(self) or ()
                    yield 0
            except errors.Closed:
                break
            except Exception as error:
                self.disconnect()
                if not self.stopping:
                    yield self.failed(error)

    def message_for(self, error: Exception) -> str:
        return message_for(self.context.config, self.system, error)

    def failed(self, error: Exception) -> float:
        """Count and log a failure, or show a `MustWait` as a wait.  Returns how long to wait."""
        if self.is_in_doubt:  # the status reports that once, and no backoff should follow the answer
            return WAKE
        if (reason := reason_behind(error)) is not None:
            since, self.state = self.waits.note_again(reason).since, "waiting"
            return min(max(WAKE, (self.clock.time() - since) / 2), REST)
        flow = self.flows[0] if self.flows else DEFAULTS
        message = self.message_for(error)
        self.failures += 1
        for each in self.flows:
            self.context.stats.count(each.name, "out" if self.name.startswith("out/") else "in", "failed")
        state, delay = "retrying", backoff(flow, self.failures, self.clock.random)
        if self.failures >= flow.breaker_failures:
            state, delay = ("fallback", flow.every) if flow.fallback else ("open", flow.breaker_pause)
        delay = max(delay, error.retry_after if isinstance(error, Unavailable) else 0)
        if (state, message) != (self.state, self.error):
            log.warning("%s failed (%s, next attempt in %.1f s): %s", self.name, state, delay, message)
            log.debug("%s failed at:\n%s", self.name, _frames(error))
        self.state, self.error = state, message
        self.waits.note(None)
        return delay


def _frames(error: BaseException) -> str:
    """A traceback without the message, which may hold secrets."""
    return "".join(traceback.format_tb(error.__traceback__))
