"""Builds the outbound flows of one system, and decides which of them share a loop.

A database's flows are one group, unless their pace differs: flows of the tier `batch` are a group for each `every`, and
so are the flows of each `schedule`.  A flow with a `rate` is alone.  A group of several has a worker and a connection
of its own, and the flows' workers only show their status.  If one flow keeps failing, it is set *apart*: its own worker
tries on, and the others go on.  Those of a mirror wait with it instead, since they would bring parts of transactions.
They do not wait for a table that is gone, which no reader can compare with theirs.

Any other flow has a loop of its own.  Those of one tier share a few threads.
"""

from __future__ import annotations

import math
import threading
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from functools import partial

from crdtsync import errors
from crdtsync.hub.config.checks import connector_can
from crdtsync.hub.config.mirrors import may_be_mirror, pace
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connectors import connector_class
from crdtsync.hub.connectors.sql.tables import NoTable
from crdtsync.hub.recovery.restored_hub import why_writes_wait
from crdtsync.hub.rules.privacy.dependents import Dependents
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import WAKE, Worker, WorkerContext
from crdtsync.hub.stages.gate.addresses import is_rekeyed_with, why_copy_waits
from crdtsync.hub.stages.inbound.source import Source
from crdtsync.hub.stages.outbound.backlog import flows_with_position
from crdtsync.hub.stages.outbound.batches import Batches, BeforeWrite
from crdtsync.hub.stages.outbound.changes.dues import DueChanges
from crdtsync.hub.stages.outbound.checked.grouping import CheckedGrouping, may_check_references
from crdtsync.hub.stages.outbound.delivery import Delivery, FlowParts, FlowUnavailable, Planner
from crdtsync.hub.stages.outbound.dues import DueRecords, DueSource
from crdtsync.hub.stages.outbound.first_copy import FirstCopy
from crdtsync.hub.stages.outbound.loop import DeliveryLoop
from crdtsync.hub.stages.outbound.mirror.grouping import MirrorGrouping
from crdtsync.hub.stages.outbound.missing_rows import MissingRows
from crdtsync.hub.stages.outbound.numbers import Numbers
from crdtsync.hub.stages.outbound.one_way import OneWay
from crdtsync.hub.stages.outbound.ordered.grouping import Grouping
from crdtsync.hub.stages.outbound.ordered.rounds import RoundLoop
from crdtsync.hub.stages.outbound.ordered.transaction import Compounds
from crdtsync.hub.stages.outbound.retries import Retries
from crdtsync.hub.stages.outbound.scheduled import ScheduledLoop
from crdtsync.hub.stages.outbound.screened_changes import ScreenedChanges
from crdtsync.hub.stages.outbound.screened_dues import ScreenedRecords
from crdtsync.hub.stages.outbound.subsets import Subset
from crdtsync.hub.stages.outbound.taken_keys import TakenKeys
from crdtsync.hub.stages.outbound.two_way import TwoWay
from crdtsync.hub.stages.partitions.exchange import Exchange
from crdtsync.hub.stages.partitions.layout import joint_flows
from crdtsync.hub.store.logs import queues
from crdtsync.hub.tasks.lifecycle.conditions import Check, reason_behind
from crdtsync.hub.tasks.steps import Signal, Steps, Wait

LANES_MAX = 4  # for the loops of one system and tier
APART_LANES = 2  # for the flows of one system that are set apart
FAILURES_MAX = 3  # of one flow in a row; fewer may be a deadlock or a lost connection
SLOW_SECONDS = 5.0  # a failure that took so long, as on a locked table, sets a flow with a window apart at once
SLOW_FAILURES_MAX = 2  # for any other flow, so that one connection that hangs splits no transaction
BLAMED_PAUSE_MAX = 1.0  # s for which the others wait with a flow that has failed
JOINT = object()  # the pace of a partition's flows that are written in the main hub's rounds


class OutboundFlows:
    """`deliveries` are by flow.  `workers` have not started yet."""

    def __init__(
        self,
        pipeline: Pipeline,
        context: WorkerContext,
        system: str,
        source: Source,
        exchange: Exchange | None,
        extend: Callable[[FlowParts], None],
        compounds: Compounds,
        before_write: BeforeWrite | None,
    ) -> None:
        """It needs the `exchange` if the file has partitions.  `extend` lets features change the parts of a flow."""
        self._pipeline, self._context, self._system = pipeline, context, system
        self._exchange, self._compounds, self._before_write = exchange, compounds, before_write
        self._jobs: dict[str, Callable[[], Steps[None]]] = {}  # by flow
        self._lanes = Counter[str]()  # by tier, the loops so far
        self._have_run = flows_with_position(pipeline)
        self._numbers = Numbers(pipeline, system, source)
        self._subset = Subset(pipeline, system, source) if pipeline.config.systems[system].subset else None
        self._ordered: list[Delivery] = []
        self._strategy = _strategy(pipeline.config, system)
        self.deliveries: dict[str, Delivery] = {}
        self.workers: list[Worker] = []
        has_transactions = connector_can(pipeline.config, system, "transaction")
        groups: dict[object, list[Delivery]] = defaultdict(list)
        joint = {flow.name for flow in joint_flows(pipeline.config, system)}
        for flow in (flow for flow in pipeline.config.flows_of(system) if flow.outbound):
            is_ordered = has_transactions and flow.deliver == "state" and not flow.dry_run
            extend(parts := self._parts(pipeline.routes[flow.name], source, is_ordered=is_ordered))
            delivery = self.deliveries[flow.name] = Delivery(parts)
            self.workers.append(delivery.worker)
            if flow.deliver == "state" and not flow.dry_run:
                delivery.failures.keep_trying()
            if is_ordered:
                self._ordered.append(delivery)
            groups[flow.name if not is_ordered else JOINT if flow.name in joint else pace(flow)].append(delivery)
        for group, flows in groups.items():
            self._add_group(flows, is_joint=group is JOINT)
        self._numbers.use_lanes(self.workers)

    def _parts(self, route: Route, source: Source, *, is_ordered: bool) -> FlowParts:
        pipeline, flow = self._pipeline, route.flow
        worker = Worker(self._context, queues.outbox(flow.name), lambda _: self._jobs[flow.name](), flow.system, [flow])
        sources = [pipeline.routes[each.name] for each in pipeline.config.flows_about(flow.entity)]
        first_copy = FirstCopy(pipeline.config, pipeline.state, route, sources, has_run=flow.name in self._have_run)
        planner: Planner
        dues: DueSource
        checks: list[Check]
        numbers = self._numbers
        dependents, has_run = Dependents.of(pipeline.state, route), flow.name in self._have_run
        if flow.deliver == "changes":
            arguments = route, worker, pipeline.change_log, pipeline.lock
            planner = dues = ScreenedChanges(*arguments, dependents) if dependents else DueChanges(*arguments)
            checks = []
        else:
            missing = _missing_rows(route, source) if route.two_way and route.exact else None
            if route.two_way:
                planner = self._two_way(pipeline, route, source, missing)
            else:
                planner = OneWay(pipeline, route, checks_answers=flow.verify and flow.name not in source.verified)
            if dependents is not None and dependents.followed:
                dues = ScreenedRecords(pipeline, route, dependents, takes_windows=is_ordered, has_run=has_run)
            else:
                dues = DueRecords(pipeline, route, takes_windows=is_ordered, has_run=has_run)
            checks = [partial(why_writes_wait, pipeline, self._context.witnesses, flow)]
            checks += [
                partial(why_copy_waits, pipeline.state, each.flow)
                for each in sources
                if is_rekeyed_with(pipeline.config, pipeline.state, flow, each.flow)
            ]
            log = numbers if numbers.covers(flow) else source
            checks += [partial(log.reason_to_wait, flow)] if route.two_way else []
            checks += [missing.reason_to_wait] if missing else []
            checks += [partial(source.due_poll, flow)] if route.two_way and flow.schedule else []
        if flow.table_like or (source.tracker.is_used and route.two_way):
            checks.append(partial(source.tracker.reason_to_wait, flow))
        parts = FlowParts(pipeline, route, source, worker, first_copy, planner, dues, is_ordered, checks, [], numbers)
        if isinstance(planner, TwoWay) and route.exact:
            parts.chores.append(planner.updates.release_unexplained)
        if self._subset is not None:
            parts.checks.append(partial(self._subset.reason_to_wait, worker))
            parts.chores.append(partial(self._subset.go_on_building, worker))
        return parts

    def _two_way(self, pipeline: Pipeline, route: Route, source: Source, missing: MissingRows | None) -> TwoWay:
        def has_read_rows(moment: float) -> bool:
            return source.has_read_until(moment) and source.is_following(route.reading.flow)

        taken_keys = TakenKeys(route, has_read_rows) if route.exact else None
        return TwoWay(pipeline, route, source.slow_reads, missing, source.has_read_until, self._subset, taken_keys)

    def _add_group(self, flows: list[Delivery], *, is_joint: bool) -> None:
        first = flows[0]
        if len(flows) == 1:
            worker = first.worker
            self._jobs[first.flow.name] = partial(self._loop(worker, flows, is_joint=is_joint).run, lambda: flows)
        else:
            shared = _SharedLoop(self._context, flows, partial(self._loop, is_joint=is_joint))
            self.workers.append(worker := shared.worker)
            for number, each in enumerate(flows):
                self._jobs[each.flow.name] = partial(shared.run_apart, each, self._loop(each.worker, [each]))
                each.worker.lane = f"out/{self._system}/apart/{number % APART_LANES}"
        if not is_joint:  # which blocks while it waits for a round
            tier = "batch" if first.flow.schedule else first.flow.tier  # so that a long run delays no prompt flow
            self._lanes[tier] += 1
            worker.lane = f"out/{self._system}/{tier}/{self._lanes[tier] % LANES_MAX}"

    def _loop(self, worker: Worker, flows: Sequence[Delivery], *, is_joint: bool = False) -> DeliveryLoop:
        pipeline = self._pipeline
        loop = ScheduledLoop if flows[0].flow.schedule else DeliveryLoop
        if not flows[0].is_ordered:
            has_quota = not connector_class(pipeline.config.systems[self._system].type).scans_cheaply
            return loop(worker, flows, Batches(Retries(pipeline, has_quota=has_quota)), self._before_write)
        grouping = self._strategy(pipeline, worker, self._ordered, self._compounds, self._subset)
        if is_joint and self._exchange is not None and pipeline.config.partition is not None:
            return RoundLoop(worker, flows, grouping, self._exchange, self._before_write)
        return loop(worker, flows, grouping, self._before_write)


def _missing_rows(route: Route, source: Source) -> MissingRows:
    reader = route.reading.flow
    report_gap = partial(source.gaps.hold, reader.resource, "lost") if reader.name in source.verified else None
    return MissingRows(reader.system, source.has_read_until, report_gap)


def _strategy(config: HubConfig, system: str) -> type[Grouping]:
    if may_be_mirror(config, system):
        return MirrorGrouping
    return CheckedGrouping if may_check_references(config, system) else Grouping


class _SharedLoop:
    """Its failures are shown as those of the flows."""

    def __init__(
        self, context: WorkerContext, flows: list[Delivery], loop_for: Callable[[Worker, list[Delivery]], DeliveryLoop]
    ) -> None:
        first = flows[0].flow
        self.worker = Worker(context, f"writer/{first.system}/{first.name}", self._run, first.system)
        self._loop = loop_for(self.worker, flows)
        self._flows, self._together = {each.flow.name: each for each in flows}, flows
        self._apart = {each: Signal() for each in flows}  # set while it is
        self._blamed, self._lock = Counter[str](), threading.Lock()
        for each in flows:
            each.worker.lender = self.worker

    def _run(self, worker: Worker) -> Steps[None]:
        try:
            yield from self._loop.run(lambda: self._together)
            yield 0 if self._together else WAKE
        except errors.Closed:
            raise
        except Exception as error:
            worker.disconnect()
            if not worker.stopping:
                yield self._failed(error)

    def _note_apart(self, delivery: Delivery, *, is_apart: bool) -> None:
        with self._lock:
            delivery.worker.lender = None if is_apart else self.worker
            self._together = [each for each in self._flows.values() if each.worker.lender is not None]
        if is_apart:
            delivery.was_left_out = True
            self._apart[delivery].set()

    def _failed(self, error: Exception) -> float:
        """Returns how long to wait."""
        if not isinstance(error, FlowUnavailable) or reason_behind(error) is not None:
            self._blamed.clear()
            return min((each.worker.failed(error) for each in self._loop.active or self._together), default=WAKE)
        delivery = self._flows[error.flow]
        self._blamed[error.flow] = self._blamed[error.flow] + 1 if delivery.worker.failures else 1
        delay = delivery.worker.failed(error)
        if delivery.is_mirror and delivery.first_copy.is_done and not isinstance(error.__cause__, NoTable):
            return delay
        was_slow = self.worker.clock.monotonic() >= self._loop.turn_began + SLOW_SECONDS
        slow_max = SLOW_FAILURES_MAX if delivery.writes_present else 1
        if self._blamed[error.flow] < (slow_max if was_slow else FAILURES_MAX):
            return min(delay, BLAMED_PAUSE_MAX)
        del self._blamed[error.flow]
        self._note_apart(delivery, is_apart=True)
        return 0

    def run_apart(self, delivery: Delivery, loop: DeliveryLoop) -> Steps[None]:
        """The job of a flow's own worker.  It rests while the flow is in the group, and returns it once it works."""
        worker, apart = delivery.worker, self._apart[delivery]
        if not apart.is_set:
            yield Wait(apart, math.inf)
            return
        yield from loop.run(lambda: [delivery] if worker.failures else [])
        if not worker.failures:
            worker.disconnect()
            apart.clear()
            self._note_apart(delivery, is_apart=False)
