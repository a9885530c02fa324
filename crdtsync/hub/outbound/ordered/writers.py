"""The threads that write to one database.

All its flows are one group, unless their pace differs: flows of the tier `batch` are a group for each `every`, and a
flow with a `rate` is alone.  A group of several flows has a thread and a connection of its own, and the flows' threads
rest.  If only one flow keeps failing, it is set *apart*: its own thread tries on, and the others go on without it.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, closing, nullcontext, suppress

from crdtsync import errors
from crdtsync.hub.config.routes import Route
from crdtsync.hub.core.pipeline import Pipeline
from crdtsync.hub.inbound.source import Source
from crdtsync.hub.logs.change_log import ends_prefix
from crdtsync.hub.outbound.delivery import Interrupted
from crdtsync.hub.outbound.ordered.group import Group
from crdtsync.hub.outbound.ordered.member import FlowUnavailable, Member
from crdtsync.hub.partitions.exchange import Exchange
from crdtsync.hub.partitions.layout import joint_flows
from crdtsync.hub.partitions.seat import Seat
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.tasks.worker import WAKE, Worker

FAILURES_MAX = 3  # of one flow in a row; fewer may be a deadlock or a lost connection
SLOW_SECONDS = 5.0  # a failure that took so long, as on a locked table, sets the flow apart at once
BLAMED_PAUSE_MAX = 1.0  # s for which the others wait with a flow that has failed
JOINT = object()  # the pace of a partition's flows that are written in the main hub's rounds


class DatabaseWriters:
    """`members` are by flow.  `workers` are the threads beside the flows' own."""

    def __init__(
        self, pipeline: Pipeline, routes: Sequence[Route], source: Source, exchange: Exchange | None = None
    ) -> None:
        """It needs the `exchange` if the file has partitions."""
        self._pipeline = pipeline
        self.members = {route.flow.name: Member(pipeline, route, source, self._run_flow) for route in routes}
        everyone = list(self.members.values())
        self._alone = {member: Group(pipeline, member.worker, [member], everyone) for member in everyone}
        groups: dict[object, list[Member]] = defaultdict(list)
        joint = {flow.name for flow in joint_flows(pipeline.config, routes[0].flow.system)} if routes else set()
        for member in everyone:
            groups[JOINT if member.flow.name in joint else _pace(member.flow)].append(member)
        self._exchange, self._joint = exchange, groups.get(JOINT, [])
        shared = [members for members in groups.values() if len(members) > 1]
        self._sharing = {member for members in shared for member in members}
        self.workers = [
            _SharedWriter(pipeline, members, everyone, exchange if members is self._joint else None).worker
            for members in shared
        ]

    def _run_flow(self, member: Member) -> None:
        worker, is_sharing = member.worker, member in self._sharing
        if is_sharing and not member.is_apart:
            member.show_waiting()
            worker.sleep(WAKE / 4 if member.is_waiting else WAKE)
            return

        def candidates() -> list[Member] | None:
            member.show_waiting()
            has_recovered = is_sharing and not worker.failures
            return None if worker.paused or has_recovered else [member]

        _follow(
            self._pipeline, worker, self._alone[member], candidates, self._exchange if [member] == self._joint else None
        )
        if is_sharing and not worker.failures:
            worker.disconnect()
            member.is_apart = False


def _pace(flow: Flow) -> object:
    if flow.rate:
        return flow.name
    return flow.every if flow.tier == "batch" else None


def _follow(
    pipeline: Pipeline,
    worker: Worker,
    group: Group,
    candidates: Callable[[], list[Member] | None],
    exchange: Exchange | None,
) -> None:
    """Take turns until there are no `candidates`.  With an `exchange`, those are the main hub's rounds."""
    store, entities = pipeline.state, group.entities
    prefix = ends_prefix(min(entities)) if len(entities) == 1 else state.SEGMENTS
    try:
        with (
            _seated(group, worker, exchange),
            suppress(Interrupted),
            closing(store.node.watch(prefix, bucket=store.name, values=False)) as watcher,
        ):
            while not worker.stopping and (members := candidates()) is not None:
                while watcher.next(timeout=0) is not None:
                    pass
                if group.turn(members):
                    continue
                if group.is_resting:
                    worker.sleep(WAKE / 4)
                elif group.is_told_of_commits:
                    group.committed.wait(WAKE)
                else:
                    deadline = pipeline.clock.monotonic() + WAKE
                    while (change := watcher.next(timeout=max(deadline - pipeline.clock.monotonic(), 0))) is not None:
                        if change.key.removeprefix(state.SEGMENTS).partition("/")[0] in entities:
                            break
    finally:
        group.forget()


def _seated(group: Group, worker: Worker, exchange: Exchange | None) -> AbstractContextManager[None]:
    partition = worker.pipeline.config.partition
    if exchange is None or partition is None:
        return nullcontext()
    group.seat = Seat(lambda: worker.stopping)
    return exchange.serving(partition, worker.system, group.seat)


class _SharedWriter:
    """Its failures are shown as those of the flows."""

    def __init__(
        self, pipeline: Pipeline, members: list[Member], everyone: list[Member], exchange: Exchange | None
    ) -> None:
        self._exchange = exchange
        self._pipeline, self._members = pipeline, {member.flow.name: member for member in members}
        first = members[0].flow
        self.worker = Worker(pipeline, f"writer/{first.system}/{first.name}", self._run, first.system)
        self._group = Group(pipeline, self.worker, members, everyone)
        self._blamed = Counter[str]()
        self._turn_began = 0.0
        for member in members:
            member.worker.lender = self._lender(member)

    def _lender(self, member: Member) -> Callable[[], Worker | None]:
        return lambda: None if member.is_apart else self.worker

    def _candidates(self) -> list[Member]:
        self._turn_began = self._pipeline.clock.monotonic()
        return [member for member in self._members.values() if not member.is_apart]

    def _run(self, worker: Worker) -> None:
        try:
            _follow(self._pipeline, worker, self._group, self._candidates, self._exchange)
        except errors.Closed:
            raise
        except Exception as error:
            worker.disconnect()
            if not worker.stopping:
                worker.sleep(self._failed(error))

    def _failed(self, error: Exception) -> float:
        """Returns how long to wait."""
        if not isinstance(error, FlowUnavailable):
            self._blamed.clear()
            return min((member.worker.failed(error) for member in self._group.active), default=WAKE)
        member = self._members[error.flow]
        self._blamed[error.flow] = self._blamed[error.flow] + 1 if member.worker.failures else 1
        delay = member.worker.failed(error)
        if (
            self._blamed[error.flow] < FAILURES_MAX
            and self._pipeline.clock.monotonic() < self._turn_began + SLOW_SECONDS
        ):
            return min(delay, BLAMED_PAUSE_MAX)
        del self._blamed[error.flow]
        member.is_apart = member.was_left_out = True
        return 0
