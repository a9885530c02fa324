"""How a pass waits: for its budget, and for the changes that are in flight."""

from __future__ import annotations

import math
from collections.abc import Callable

from crdtsync.hub.operations.reading import backlog
from crdtsync.hub.recovery import reports
from crdtsync.hub.safety.verification.late_changes import LateChanges
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import WAKE, Worker
from crdtsync.hub.stages.inbound.log_waits import LogWait
from crdtsync.hub.stages.inbound.source import Source
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.store import sites
from crdtsync.hub.store.logs import merge_requests, queues
from crdtsync.hub.tasks.budget import Pace
from crdtsync.hub.tasks.steps import Steps

MERGE_WAIT_MAX = 30.0  # s for the node that merges, whose hub may be stopped or have a backlog


class Timing:
    """Times one pass.  `go_on` raises if the pass has to be given up.  Without a `pace`, the pass does not rest."""

    def __init__(
        self,
        worker: Worker,
        flow: Flow,
        source: Source,
        delivery: Delivery | None,
        rivals: LogWait,
        go_on: Callable[[], None],
        pace: Pace | None,
    ) -> None:
        self._worker, self._source, self.go_on, self._pace = worker, source, go_on, pace
        self._flow, self._delivery, self._rivals = flow, delivery, rivals
        self._polled_at = 0.0 if "poll" in source.workers else math.inf  # when the last poll that it asked for began

    def rest(self, *, used_quota: bool, page_pause: float | None = None) -> Steps[None]:
        """Call it after each step."""
        until = self._pace.end_step(used_quota=used_quota, page_pause=page_pause) if self._pace else 0
        yield 0
        yield from self._worker.yield_to_critical()
        self.go_on()
        if self._pace is None:
            return
        # During a backlog, a pass would slow the hub down, and mostly find differences that are on their way.
        clock, backpressure = self._worker.clock, self._worker.context.backpressure
        began = clock.monotonic()
        while (left := max(until, backpressure.backlog_end(began)) - clock.monotonic()) > 0:
            yield min(left, WAKE)
            self.go_on()
        self._pace.begin_step()

    def has_caught_up(self, moment: float) -> bool:
        """Whether the hub has read all that the system reported before a time."""
        if not self._flow.inbound:
            return True
        _, oldest = backlog(self._worker.context.store, queues.inbox(self._flow.system))
        return self._source.has_read_until(moment) and self._polled_at >= moment and (oldest or math.inf) > moment

    def ask_for(self, moment: float) -> None:
        """Have the system's stream get to a time.  For a pass at full speed, the streams make haste."""
        streams = self._worker.context.progress.streams
        if self._flow.inbound:
            streams.await_time(self._flow.system, moment)
        if self._pace is None:
            streams.hurry(moment)

    def catch_up(self, moment: float, *, with_rivals: bool = False) -> Steps[None]:
        """Wait until it has.  `with_rivals`: also for the other databases that edit the flow's records."""
        began = self._worker.clock.monotonic()
        self.ask_for(moment)
        if self._flow.inbound and self._polled_at < moment:
            self._polled_at = self._worker.clock.time()
            yield from self._source.poll(self._worker)
        while not self.has_caught_up(moment) or (with_rivals and self._rivals.reason_to_wait(moment)):
            yield WAKE / 10
            self.go_on()
        self.go_on()
        if self._pace:
            self._pace.leave_out(self._worker.clock.monotonic() - began)

    def await_deliveries(self, late: LateChanges) -> Steps[bool]:
        """Return whether the flow has delivered all that is due now."""
        began = self._worker.clock.monotonic()
        has_delivered = yield from late.await_flow(self.go_on)
        if self._pace:
            self._pace.leave_out(self._worker.clock.monotonic() - began)
        return has_delivered

    def await_merges(self, pipeline: Pipeline) -> Steps[bool]:
        """Return whether the node that merges has dealt with all edits that were read from the system until now.

        It has not while the office refuses any of them, or while rows are held.  The status reports both, as it does a
        node that is out of reach.
        """
        store, system, began = pipeline.state, self._flow.system, self._worker.clock.monotonic()
        if not pipeline.follows_links:
            return pipeline.merging
        if not merge_requests.renew(store.rows, system):  # the answer to an earlier one says nothing about later edits
            return False
        while merge_requests.is_open(store.rows, system):
            if pipeline.is_cut_off() or self._worker.clock.monotonic() > began + MERGE_WAIT_MAX:
                break
            yield WAKE / 10
            self.go_on()
        if self._pace:
            self._pace.leave_out(self._worker.clock.monotonic() - began)
        is_postponed = sites.refusal(store, system) or reports.holds_rows(store)
        return not (is_postponed or merge_requests.is_open(store.rows, system))

    def delivered_until(self) -> float:
        """The time before which all changes have been delivered to the system."""
        return math.inf if self._delivery is None else self._delivery.delivered_until
