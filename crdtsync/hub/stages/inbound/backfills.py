"""Reads all records of a flow, beside its stream, with a checkpoint after each page."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Literal

import msgspec
from msgspec import Struct

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event, Page
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.connector_faults import check_page
from crdtsync.hub.kit.cycles import parents_first
from crdtsync.hub.kit.page_sizes import events_at_once
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.records.joining import Joining
from crdtsync.hub.recovery.gaps import FAILING_SECONDS_MAX
from crdtsync.hub.recovery.log_order import await_log_before_scan
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import WAKE, Worker
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.stages.inbound.log_waits import LogWait
from crdtsync.hub.stages.inbound.restarts import Restarts
from crdtsync.hub.stages.partitions.keys import own_events
from crdtsync.hub.store import state
from crdtsync.hub.store.first_copies import is_read
from crdtsync.hub.tasks.steps import Signal, Steps

log = logging.getLogger("crdtsync.hub")

# Records at a time, so that streams get the lock in between: through the stages, and through the compiled shortcut.
SCAN_STEP, EXPRESS_STEP = 250, 5000  # each step costs a turn of every flow that delivers the records
STEP_BESIDE_CRITICAL = 1000  # through the shortcut, in a hub that has a critical flow
PAGES_AHEAD = 16  # that the scan of a joining database reads while the first of them waits for the log


class Backfill(Struct):
    """A flow's latest backfill.  It is stored as a dict."""

    id: str
    fingerprint: str  # of the flow when it began
    started: float
    complete: str  # the fingerprint of the last backfill that came to its end
    state: Literal["running", "done"] = "running"
    position: Any = None
    done: int = 0
    total: int | None = None
    finished: float | None = None


class Backfills:
    """Runs the backfills of the inbound flows of one system."""

    def __init__(self, pipeline: Pipeline, intake: Intake, *, can_scan: bool) -> None:
        self._pipeline, store = pipeline, pipeline.state
        self._state, self._rows, self._clock, self._lock = store, store.rows, store.clock, pipeline.lock
        self._intake, self.can_scan = intake, can_scan
        self._began = store.clock.time()
        self.blocked: dict[str, str] = {}  # see `Page.blocked`
        self._tried: dict[str, float] = {}  # by flow, when its scan last began.  One that fails must hold up no other
        self._unfinished = {route.flow.name: route for route in _parents_first(intake.routes)}  # as far as is known
        self._read_first = [route.flow.name for route in intake.routes if route.traits.is_read_first]
        self.restarts = Restarts(store.clock)  # of the server
        self.restarted = Signal()  # is set by `restart`, and cleared by `advance`

    @property
    def are_finished(self) -> bool:
        """Return whether `advance` has nothing to do until the next `restart`."""
        return not self._unfinished

    def _latest(self, route: Route) -> Backfill | None:
        row = self._rows.get(state.BACKFILLS + route.flow.name)
        return None if row is None else Backfill(**row)

    def is_complete(self, route: Route) -> bool:
        """Return whether the flow, as it is now, has had its backfill or gets none."""
        if not (self.can_scan and route.flow.backfill):
            return True
        return is_read(self._state, route.flow.name, route.fingerprint)

    def is_running(self, route: Route) -> bool:
        latest = self._latest(route)
        return self.can_scan and latest is not None and latest.state == "running"

    def prepare(self, route: Route) -> None:
        """Call it before the flow's first event."""
        if not self.is_complete(route):
            self._intake.filling.add(route.flow.name)
        with self._lock:
            self._joining(route).refresh(self._state)

    def _joining(self, route: Route) -> Joining:
        flows = self._pipeline.config.flows_about(route.flow.entity)
        return Joining(route.flow.entity, [self._pipeline.routes[flow.name] for flow in flows])

    def restart(self, route: Route) -> None:
        with self._lock:
            latest = self._latest(route)
            complete = latest.complete if latest else ""
            backfill = Backfill(self._clock.unique_id(), route.fingerprint, self._clock.time(), complete)
            self._rows.put(state.BACKFILLS + route.flow.name, msgspec.structs.asdict(backfill))
            self._unfinished[route.flow.name] = route
        self.restarted.set()

    def advance(self, worker: Worker, has_read_until: Callable[[float], bool]) -> Steps[bool]:
        """Start or continue one backfill.  Returns False if none is due.  `has_read_until` is of the stream."""
        self.restarted.clear()
        waiting = {*self.blocked, *self._intake.gaps.unread}
        for route in (each for each in self._in_turn() if each.flow.name not in waiting):
            self._unfinished.pop(route.flow.name)  # first, since another task may start it again
            latest = self._latest(route)
            if route.flow.backfill and (latest is None or latest.fingerprint != route.fingerprint):
                self.restart(route)
                return True
            if latest is not None and latest.state == "running":
                self._unfinished[route.flow.name] = route
                self._tried[route.flow.name] = self._clock.monotonic()
                yield from self._scan(worker, route, latest, has_read_until)
                return True
        return False

    def _in_turn(self) -> Iterator[Route]:
        """Yield each unfinished flow once: first those that were never tried, then those that have waited longest."""
        left = dict(self._unfinished)
        for name in (*self._read_first, *left):
            if name in left and name not in self._tried:
                yield left.pop(name)
        yield from sorted(left.values(), key=lambda each: (self._tried[each.flow.name], not each.traits.is_read_first))

    def _scan(
        self, worker: Worker, route: Route, backfill: Backfill, has_read_until: Callable[[float], bool]
    ) -> Steps[None]:
        flow, joining = route.flow, self._joining(route)
        has_changed = backfill.complete not in ("", route.fingerprint) or self._intake.resumption.is_resumed(route)
        # The log has the times of the edits that were made while the file was being changed.  A row has none.
        if route.exact and has_changed and not (yield from _await_log(worker, has_read_until, self._began)):
            return
        if not (yield from self._await_backlogs(worker, joining)):
            return
        await_log = partial(_await_log, worker, has_read_until)
        if not (yield from await_log_before_scan(self._pipeline, worker, route, self.restarts, await_log)):
            return
        for page, read_at in self._pages(worker, route, backfill, has_read_until):
            if read_at and not (yield from _await_log(worker, has_read_until, read_at)):
                return
            worker.context.tracker(flow.system).require_noted(flow, page.events)
            if not (yield from self._take_page(worker, route, backfill, page)) or worker.paused:
                return
        if not (yield from self._await_openings(worker, joining)):
            return
        if route.exact and len(self._unfinished) == 1:
            has_read_until(self._clock.time())  # which asks the stream to get there; see `Gaps.note_scan`
        level = logging.INFO if backfill.complete else logging.DEBUG  # a first copy is reported for all tables together
        backfill.state, backfill.finished = "done", self._clock.time()
        backfill.total, backfill.complete = backfill.done, route.fingerprint
        if self._store(worker, route, backfill, []):
            self._intake.filling.discard(flow.name)
            with self._lock:
                joining.refresh(self._state)
            log.log(level, "%s: the backfill is complete (records: %d)", flow.name, backfill.done)

    def _pages(
        self, worker: Worker, route: Route, backfill: Backfill, has_read_until: Callable[[float], bool]
    ) -> Iterator[tuple[Page, float]]:
        """Yield each page with the time up to which the log has to be read before it, or 0.

        The log of a joining database has the openings of the rows that were changed; see `edits/openings.py`.  In a
        later backfill, only the log can tell the hub's increments from the application's.
        """
        follows_log = route.exact and (route.traits.scans_after_log or self._intake.resumption.was_copy(route))
        follows_log |= bool(route.exact and route.flow.movements and backfill.complete)  # only it has their times
        has_increments = route.two_way and bool(backfill.complete) and "sum" in route.rules.policies.values()
        joining, waiting = self._joining(route), deque[tuple[Page, float]]()
        for page in worker.connector.scan(route.flow, backfill.position):
            check_page(page, "scan")
            is_counting = route.exact and (has_increments or joining.current(self._rows.get) is not None)
            waiting.append((page, self._clock.time() if page.events and (follows_log or is_counting) else 0))
            while waiting and (not is_counting or len(waiting) > PAGES_AHEAD or has_read_until(waiting[0][1])):
                yield waiting.popleft()
        yield from waiting

    def _await_backlogs(self, worker: Worker, joining: Joining) -> Steps[bool]:
        """A dump has the changes that the earlier databases have made before the join, so those are read first."""
        if (join := joining.current(self._rows.get)) is None:
            return True
        earlier = (each for each in joining.readers if each.flow.name not in join.flows)
        logs = LogWait(self._pipeline, worker.context.progress, earlier)
        return (yield from _await(worker, lambda: logs.reason_to_wait(join.since) is None))

    def _await_openings(self, worker: Worker, joining: Joining) -> Steps[bool]:
        """The node that merges needs the join, which the end of this backfill may end, to compare the openings."""
        deadline = self._clock.monotonic() + FAILING_SECONDS_MAX

        def are_merged() -> bool:
            return not joining.has_unmerged_openings(self._state) or self._clock.monotonic() > deadline

        return joining.current(self._rows.get) is None or (yield from _await(worker, are_merged))

    def _take_page(self, worker: Worker, route: Route, backfill: Backfill, page: Page) -> Steps[bool]:
        """Returns whether to go on."""
        if page.total is not None:
            backfill.total = page.total // (route.share.partitions if route.share else 1)
        page.events = own_events(route, page.events)
        for event in page.events if route.flow.resource else ():
            event.resource = route.flow.resource
        end, quick_step = 0, STEP_BESIDE_CRITICAL if worker.context.config.has_critical_flow else EXPRESS_STEP
        while True:
            step = quick_step if self._intake.is_quick("scan") else SCAN_STEP
            events = page.events[end : end + events_at_once([route.flow], step)]
            end += len(events)
            if end == len(page.events):  # until then, a restart reads the whole page again
                backfill.done += end
                backfill.position = backfill.position if page.position is None else page.position
            if not self._store(worker, route, backfill, events):
                return False
            yield 0
            yield from worker.yield_to_critical()
            if end == len(page.events):
                return True

    def _store(self, worker: Worker, route: Route, backfill: Backfill, events: list[Event]) -> bool:
        """Apply events together with the checkpoint.  Returns False if the backfill was stopped or started again."""
        with self._lock:
            latest = self._latest(route)
            if worker.stopping or latest is None or latest.id != backfill.id:
                return False
            if events and route.exact:
                self._intake.gaps.note_scan()
            checkpoint = {state.BACKFILLS + route.flow.name: msgspec.structs.asdict(backfill)}
            self._intake.apply(events, Origin("scan", self._clock.time(), route.flow.name, baseline=True), checkpoint)
        worker.succeeded()
        return True


def _await_log(worker: Worker, has_read_until: Callable[[float], bool], moment: float) -> Steps[bool]:
    return _await(worker, lambda: has_read_until(moment))


def _await(worker: Worker, is_ready: Callable[[], bool]) -> Steps[bool]:
    """Returns False if the worker was stopped or paused first."""
    while not is_ready():
        if worker.stopping or worker.paused:
            return False
        yield WAKE / 4
    return True


def _parents_first(routes: Sequence[Route]) -> list[Route]:
    """A target takes a table's first copy only after those of the tables that it refers to."""
    by_entity = grouped(routes, lambda route: route.flow.entity)
    parents = {entity: some[0].flow.foreign_keys.values() for entity, some in by_entity.items()}
    return [route for entity in parents_first(parents) for route in by_entity[entity]]
