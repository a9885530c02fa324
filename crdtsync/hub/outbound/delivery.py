"""Delivers one flow: follows the merged records, and writes batches at the pace of its tier and its rate limit.

The flow's cursor in the change feed is its queue.  It advances only past records that are delivered or are dead
letters, so a target that is down loses nothing, and its backlog never exceeds the number of records.
"""

from __future__ import annotations

import time
from collections import Counter
from contextlib import closing, nullcontext
from typing import TYPE_CHECKING, Any

from crdtsync.hub import state
from crdtsync.hub.commit import queues
from crdtsync.hub.config.routes import Route, consumer_name
from crdtsync.hub.connector import Result, Unavailable
from crdtsync.hub.inbound.sources import Source
from crdtsync.hub.outbound.planning import Item, OneWay, Outbound, TwoWay
from crdtsync.hub.runtime.pipeline import Pipeline
from crdtsync.hub.runtime.worker import WAKE, Worker, backoff

if TYPE_CHECKING:
    from crdtsync.hub.tracing.outbound import DeliverySpans

LINGER = 0.02  # s for which the normal tier lets changes gather
STALE_ROUNDS = 3  # then a record that keeps changing in the system waits for the next batch
ITEM_ERRORS = (TypeError, ValueError, LookupError, ArithmeticError, AttributeError)  # a connector chokes on an item


class Interrupted(Exception):
    """The worker was stopped or paused in the middle of a batch."""


class Delivery:
    def __init__(self, pipeline: Pipeline, route: Route, source: Source) -> None:
        self._pipeline, self._route, self._flow, self._source = pipeline, route, route.flow, source
        self._outbound: Outbound = (TwoWay if route.two_way else OneWay)(pipeline, route)
        self._merged = state.merged_prefix(route.flow.entity)
        self._serving = False  # the last look at the operators' requests found some
        self._free_at = 0.0  # when the rate limit allows the next write
        self._size = min(
            route.flow.batch_size, max(1, int(route.flow.rate)) if route.flow.rate else route.flow.batch_size
        )
        self._spans = _spans(pipeline, route)
        self.worker = Worker(pipeline, queues.outbox(route.flow.name), self._run, route.flow.system, [route.flow])

    def _run(self, worker: Worker) -> None:
        if self._route.two_way and not self._source.has_baseline(self._flow):
            worker.state = "waiting"  # for the backfill, which shows what the system has
            worker.sleep(WAKE / 4)
            return
        store, route = self._pipeline.state, self._route
        prefix = state.entity_prefix(self._flow.entity) if route.two_way else self._merged
        options = {"bucket": store.name, "values": False, "batch_size": self._flow.batch_size}
        try:
            with (
                store.node.consumer(consumer_name(route), prefix, **options) as consumer,
                closing(queues.Reader(store, queues.outbox(self._flow.name))) as requests,
            ):
                self._follow(consumer, requests)
        except Interrupted:
            pass
        finally:
            self._pipeline.behind.discard(self._flow.name)

    def _follow(self, consumer: Any, requests: queues.Reader) -> None:
        flow, worker, behind = self._flow, self.worker, self._pipeline.behind
        due = checked = 0.0
        while not worker.stopping:
            if (now := time.monotonic()) > checked + WAKE / 2 or self._serving:
                checked = now
                self._go_on()
                self._serve(requests)
            if now < due:
                worker.sleep(0 if self._serving else min(WAKE, due - now))
                continue
            batch = consumer.next(timeout=0 if flow.tier == "batch" or flow.name in behind or self._serving else WAKE)
            full = batch is not None and len(batch) >= flow.batch_size
            if batch is not None:
                self._go_on()
                if flow.tier != "critical":
                    worker.yield_to_critical()
                elif full and not flow.rate and not worker.failures:
                    behind.add(flow.name)
                self._deliver(self._keys(batch))
                consumer.commit()
            if not full:
                behind.discard(flow.name)
            if flow.tier == "batch" and batch is None:
                due = time.monotonic() + flow.every
            elif flow.tier == "normal" and batch is not None and not full:
                due = time.monotonic() + LINGER

    def _go_on(self) -> None:
        if self.worker.stopping or self.worker.paused:
            raise Interrupted

    def _keys(self, batch: Any) -> list[str]:
        merged, links = self._merged, self._route.links
        keys = [change.key[len(merged) :] for change in batch if change.key.startswith(merged)]
        if self._route.two_way:
            keys += [change.key[len(links) :] for change in batch if change.key.startswith(links)]
        return list(dict.fromkeys(keys))

    def _serve(self, requests: queues.Reader) -> None:
        """Deliver a batch of the records that an operator has asked for."""
        rows, counter = self._pipeline.state.rows, state.FORCED + self._flow.name
        if entries := requests.take(0, self._flow.batch_size):
            # Once for a run of requests, such as a backfill.
            rows.put(counter, rows.get(counter, 0) + (not self._serving))
            self._deliver(list(dict.fromkeys(key for _, entry in entries for key in entry["keys"])), force=True)
            requests.done(entries)
        self._serving = bool(entries)

    def _deliver(self, keys: list[str], *, force: bool = False) -> None:
        start = 0
        while start < len(keys):
            size = 1 if self.worker.state == "open" else self._size  # a half-open breaker probes with one record
            self._deliver_some(keys[start : start + size], force)
            start += size

    def _deliver_some(self, keys: list[str], force: bool) -> None:
        """Return once each record is delivered or a dead letter.  Every attempt sends the record as it is then."""
        flow, spans, attempts = self._flow, self._spans, Counter[str]()
        while keys:
            items = self._plan(keys, force)
            if spans:
                spans.start(keys, [item.write for item in items], attempts, force)
            if not items:
                return
            if flow.dry_run:
                self._outbound.dry_run(items)
                self._pipeline.stats.count(flow.name, "out", "dry_run", len(items))
                return
            with spans.sending(len(items)) if spans else nullcontext():
                results = self._send(items)
            keys, delay = [], 0.0
            for index, (item, result) in enumerate(zip(items, results, strict=True)):
                if result.status == "ok":
                    continue
                key = item.write.key
                attempts[key] += 1
                if result.status == "retry" and attempts[key] >= flow.attempts:
                    results[index] = Result("rejected", f"Gave up after {attempts[key]} attempts: {result.reason}")
                elif result.status == "retry" or (result.status == "stale" and attempts[key] < STALE_ROUNDS):
                    keys.append(key)
                    delay = max(delay, result.retry_after, backoff(flow, attempts[key]) * (result.status == "retry"))
            self._outbound.settle(items, results, attempts)
            self._measure(items, results, force)
            if spans:
                spans.end([item.write for item in items], results)
            if delay:
                self._pipeline.behind.discard(flow.name)
                self.worker.sleep(delay)
                self._go_on()

    def _plan(self, keys: list[str], force: bool) -> list[Item]:
        plan = self._outbound.plan(keys, force=force)
        if plan.refs and self.worker.connector.can("fetch"):
            self._source.take_fetched(self._flow, self.worker.connector.fetch(self._flow, plan.refs))
        if plan.catch_up:
            self._pipeline.behind.discard(self._flow.name)
            self._source.catch_up(self._flow, self.worker)
            self._go_on()
        return (self._outbound.plan(keys, force=force, earlier=plan) if plan.refs or plan.catch_up else plan).items

    def _send(self, items: list[Item]) -> list[Result]:
        """One result for each item.  Raises what the connector raises about the system as a whole."""
        flow, sendable = self._flow, [item for item in items if not item.error]
        if flow.rate:
            self.worker.sleep(self._free_at - time.monotonic())
            self._free_at = time.monotonic() + len(sendable) / flow.rate
        self._outbound.sending(sendable)
        started = time.monotonic()
        try:
            results = iter(self._write(sendable) if sendable else ())
        except Exception as error:
            self._outbound.unanswered(sendable)
            reason = str(error) if isinstance(error, Unavailable) else f"{type(error).__name__}: {error}"
            wait = error.retry_after if isinstance(error, Unavailable) else 0
            raise Unavailable(self._outbound.scrub(reason, *sendable), retry_after=wait) from error
        self._pipeline.stats.latency(flow.name, "deliver", [time.monotonic() - started], len(sendable))
        self.worker.succeeded()
        return [Result("rejected", item.error) if item.error else next(results) for item in items]

    def _write(self, items: list[Item]) -> list[Result]:
        """Halve a batch that the connector chokes on, so that one item does not hold up the others."""
        connector = self.worker.connector
        try:
            results = connector.write(self._flow, [item.write for item in items])
        except ITEM_ERRORS as error:
            self.worker.disconnect()
            if len(items) == 1:
                return [Result("retry", f"The connector failed with {type(error).__name__}: {error}")]
            return self._write(items[: len(items) // 2]) + self._write(items[len(items) // 2 :])
        if len(results) != len(items):
            raise Unavailable(f"The connector returned {len(results)} results for {len(items)} writes.")
        return results

    def _measure(self, items: list[Item], results: list[Result], force: bool) -> None:
        stats, name, now = self._pipeline.stats, self._flow.name, time.time()
        outcomes = {"ok": "delivered", "retry": "retried", "stale": "retried", "rejected": "dead"}
        for status, number in Counter(result.status for result in results).items():
            stats.count(name, "out", outcomes[status], number)
        if not force:
            done = (item.write.time for item, result in zip(items, results, strict=True) if result.status == "ok")
            stats.latency(name, "total", (now - changed for changed in done))


def _spans(pipeline: Pipeline, route: Route) -> DeliverySpans | None:
    if pipeline.spans is None or route.flow.dry_run:
        return None
    from crdtsync.hub.tracing.outbound import DeliverySpans

    return DeliverySpans(pipeline.spans.tracer, pipeline.state, route.flow)
