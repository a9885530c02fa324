"""Delivers one flow: runs the records that are due through plan, write and confirm, at the pace of the flow's tier.

The flow's backlog advances only past records that are delivered or are dead letters, so a target that is down loses
nothing.
"""

from __future__ import annotations

import logging
from collections import Counter
from contextlib import closing, nullcontext
from typing import TYPE_CHECKING, Any

from crdtsync.hub.commerce.stock.unexplained import Judge
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Result
from crdtsync.hub.core.pages import Item
from crdtsync.hub.core.pipeline import Pipeline
from crdtsync.hub.gate.gate import WITHHELD
from crdtsync.hub.gate.survey import Surveyor
from crdtsync.hub.identity.restores import why_writes_wait
from crdtsync.hub.inbound.source import Source
from crdtsync.hub.kit.connector_faults import check_events
from crdtsync.hub.logs import queues
from crdtsync.hub.outbound.backlog import Backlog, Due, has_position
from crdtsync.hub.outbound.first_copy import FirstCopy
from crdtsync.hub.outbound.moves import Mover
from crdtsync.hub.outbound.one_way import OneWay
from crdtsync.hub.outbound.two_way import TwoWay
from crdtsync.hub.outbound.weights import fitting
from crdtsync.hub.outbound.writer import Writer
from crdtsync.hub.store import state
from crdtsync.hub.store.pii import masked
from crdtsync.hub.tasks.worker import WAKE, Worker, backoff

if TYPE_CHECKING:
    from crdtsync.hub.tracing.outbound import DeliverySpans

log = logging.getLogger("crdtsync.hub")

LINGER = 0.02  # s for which the normal tier lets changes gather
MOVING_SECONDS = 0.5  # of renames between two batches of other records
STALE_ROUNDS = 3  # then a record that keeps changing in the system waits for the next batch
OUTCOMES = {"ok": "delivered", "retry": "retried", "stale": "retried", "rejected": "dead"}  # by a result's status


class Interrupted(Exception):
    """The worker was stopped or paused in the middle of a batch."""


class Delivery:
    def __init__(self, pipeline: Pipeline, route: Route, source: Source) -> None:
        flow = route.flow
        self._pipeline, self.route, self._flow, self._source = pipeline, route, flow, source
        self.worker = Worker(pipeline, queues.outbox(flow.name), self._run, flow.system, [flow])
        self._planner = TwoWay(pipeline, route) if route.two_way else OneWay(pipeline, route)
        self._writer = Writer(flow, self._planner, self.worker)
        self._mover = Mover(pipeline, route, self._planner, self.worker, source) if route.moves_rows else None
        self._judge: Judge | None = None
        if isinstance(self._planner, TwoWay) and route.offers:
            self._judge = Judge(pipeline, route, self._planner.levels, source)
        self.first_copy = FirstCopy(pipeline, route)
        self._surveyor = Surveyor(pipeline.state, route, can_list=flow.name in source.surveyed)
        self._has_noted_first_copy = False
        self._moving = False  # the mover has more to do
        self._size = min(flow.batch_size, max(1, int(flow.rate))) if flow.rate else flow.batch_size
        self._serving = False  # the last look at the operators' requests found some
        self._spans = spans_of(pipeline, route)
        # A new flow's first copy has no latency, however old its records are.
        self._first_started = 0 if has_position(pipeline.state, route) else pipeline.clock.time()
        self.delivered_until = 0.0  # every change that was stored before this time is delivered or a dead letter

    # -- the pace

    def _run(self, worker: Worker) -> None:
        self._survey()
        if self._is_held():
            worker.state = "waiting"
            worker.sleep(WAKE / 4)
            return
        try:
            with (
                closing(Backlog(self._pipeline, self.route)) as backlog,
                closing(queues.Reader(self._pipeline.state, queues.outbox(self._flow.name))) as requests,
            ):
                self._follow(backlog, requests)
        except Interrupted:
            pass
        finally:
            self._pipeline.backpressure.note_idle([self._flow.name])

    def _follow(self, backlog: Backlog, requests: queues.Reader) -> None:
        next_batch = next_request = 0.0
        while not self.worker.stopping:
            now = self._pipeline.clock.monotonic()
            if now > next_request or self._serving:
                next_request = now + WAKE / 2
                self._go_on()
                self._serve(requests)
                if self._judge is not None and self._judge.run(self.worker.connector):
                    next_request = now
            if now < next_batch:
                self.worker.sleep(0 if self._serving else min(WAKE, next_batch - now))
            else:
                due = self._deliver_next_batch(backlog)
                next_batch = self._pipeline.clock.monotonic() + self._pause_after(due)

    def _deliver_next_batch(self, backlog: Backlog) -> Due | None:
        flow, behind = self._flow, self._pipeline.backpressure._behind
        asked = self._pipeline.clock.time()
        is_busy = flow.name in behind or self._serving or self._moving
        due = backlog.next(0 if flow.tier == "batch" or is_busy else WAKE)
        if due is not None:
            self._go_on()
            if flow.tier != "critical":
                self.worker.block(self.worker.yield_to_critical())
            elif due.more and not flow.rate and not self.worker.failures:
                behind.add(flow.name)
            self._deliver(due.keys)
            backlog.commit()
        self._move_rows()
        if due is None or not due.more:
            behind.discard(flow.name)
            self.delivered_until = self.delivered_until if self._moving else asked
            self._note_first_copy()
        return due

    def _survey(self) -> None:
        self._surveyor.advance(lambda: self.worker.connector)

    def _note_first_copy(self) -> None:
        self.first_copy.note(self.delivered_until)
        if self.first_copy.is_done and not self._has_noted_first_copy:
            self._surveyor.note_delivered()
            self._has_noted_first_copy = True

    def _move_rows(self) -> None:
        """Carry out renames for a while, and deliver the records that have waited for them."""
        if (mover := self._mover) is None:
            return
        deadline, self._moving = self._pipeline.clock.monotonic() + MOVING_SECONDS, mover.advance()
        while self._moving and self._pipeline.clock.monotonic() < deadline:
            self._go_on()
            self._moving = mover.advance()
        if mover.freed:
            self._deliver(list(mover.freed))
            mover.delivered()

    def _pause_after(self, due: Due | None) -> float:
        if self._moving:
            return 0
        if self._flow.tier == "batch" and due is None:
            return self._flow.every
        if self._flow.tier == "normal" and due is not None and not due.more:
            return LINGER
        return 0

    def _go_on(self) -> None:
        if self.worker.stopping or self.worker.paused or self._is_held():
            raise Interrupted

    def _is_held(self) -> bool:
        if why_writes_wait(self._pipeline, self._flow):
            return True
        if self.route.two_way:
            return not self._source.may_write(self._flow)
        return not self._surveyor.is_done

    def _serve(self, requests: queues.Reader) -> None:
        """Deliver a batch of the records that an operator has asked for."""
        if entries := self._take_requests(requests):
            self._deliver(list(dict.fromkeys(key for _, entry in entries for key in entry["keys"])), force=True)
            requests.done(entries)

    def _take_requests(self, requests: queues.Reader) -> list[tuple[str, dict[str, Any]]]:
        rows, counter = self._pipeline.state.rows, state.FORCED + self._flow.name
        entries = requests.take(self._flow.batch_size)
        if entries and not self._serving:  # once for a run of requests, such as a backfill
            rows.put(counter, rows.get(counter, 0) + 1)
        self._serving = bool(entries)
        return entries

    # -- the stages

    def _deliver(self, keys: list[str], *, force: bool = False) -> None:
        """Return once each record is delivered or a dead letter.  Every attempt sends the record as it is then."""
        start = 0
        while start < len(keys):
            size = 1 if self.worker.state == "open" else self._size  # a half-open breaker probes with one record
            size = fitting(self._pipeline.state.rows, self._flow.entity, keys[start : start + size])
            remaining, attempts = keys[start : start + size], Counter[str]()
            while remaining:
                remaining = self._attempt(remaining, attempts, force)
            start += size

    def _attempt(self, keys: list[str], attempts: Counter[str], force: bool) -> list[str]:
        """Returns the keys to try again, after the wait that they need."""
        spans, items = self._spans, self._plan(keys, force)
        if spans:
            spans.start(keys, [item.write for item in items], attempts, force)
        if not items:
            return []
        if self._flow.dry_run:
            self._log_dry_run(items)
            return []
        with spans.sending(len(items)) if spans else nullcontext():
            results = self._writer.write(items)
        again, delay = self._count_attempts(items, results, attempts)
        self._planner.confirm(items, results, attempts)
        self._measure(items, results, force)
        if spans:
            spans.end([item.write for item in items], results)
        if delay:
            self._pipeline.backpressure.note_idle([self._flow.name])
            self.worker.sleep(delay)
            self._go_on()
        return again

    def _plan(self, keys: list[str], force: bool) -> list[Item]:
        """Make the reads that a first plan asks for, and plan again."""
        plan = self._planner.plan(keys, force=force)
        if self._mover is not None:
            self._mover.notice(plan.placed, force=force)
        if not (plan.refs or plan.catch_up):
            return plan.items
        if plan.refs and self.worker.connector.can("fetch"):
            events = self.worker.connector.fetch(self._flow, plan.refs)
            check_events(events, "fetch")
            self._source.take_fetched(self._flow, events)
        if plan.catch_up:
            self._pipeline.backpressure.note_idle([self._flow.name])
            self.worker.block(self._source.catch_up(self._flow, self.worker))
            self._go_on()
        return self._planner.plan(keys, force=force, earlier=plan).items

    def _count_attempts(
        self, items: list[Item], results: list[Result], attempts: Counter[str]
    ) -> tuple[list[str], float]:
        """(the keys to try again, seconds to wait before).  A result that has no attempt left becomes `rejected`."""
        again, delay = [], 0.0
        for index, result in enumerate(results):
            if result.status == "ok":
                continue
            key = items[index].write.key
            attempts[key] += 1
            if result.status == "retry" and attempts[key] >= self._flow.attempts:
                results[index] = Result("rejected", f"Gave up after {attempts[key]} attempts: {result.reason}")
            elif result.status == "retry":
                again.append(key)
                delay = max(delay, result.retry_after, backoff(self._flow, attempts[key], self._pipeline.clock.random))
            elif result.status == "stale" and attempts[key] < STALE_ROUNDS:
                again.append(key)
                delay = max(delay, result.retry_after)
        return again, delay

    def _log_dry_run(self, items: list[Item]) -> None:
        flow = self._flow
        for item in items:
            what = "delete" if item.write.deleted else f"write {masked(item.values)!r:.2000} to"
            log.info("%s (dry run) would %s %s:%s", flow.name, what, flow.entity, item.write.key)
        self._pipeline.stats.count(flow.name, "out", "dry_run", len(items))

    def _measure(self, items: list[Item], results: list[Result], force: bool) -> None:
        stats, name, now = self._pipeline.stats, self._flow.name, self._pipeline.clock.time()
        for status, number in Counter([result.status for result in results if result is not WITHHELD]).items():
            stats.count(name, "out", OUTCOMES[status], number)
        if not force:
            delivered = [item for item, result in zip(items, results, strict=True) if result.status == "ok"]
            times, first = [item.write.time for item in delivered], self._first_started
            stats.latency(name, "total", [now - changed_at for changed_at in times if changed_at >= first])


def spans_of(pipeline: Pipeline, route: Route) -> DeliverySpans | None:
    if pipeline.spans is None or route.flow.dry_run:
        return None
    from crdtsync.hub.tracing.outbound import DeliverySpans

    return DeliverySpans(pipeline.spans.tracer, pipeline.state, route.flow)
