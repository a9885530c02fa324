"""Sends a batch of steps, until each is delivered or refused for good."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable
from contextlib import nullcontext

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Result
from crdtsync.hub.core.pages import Item
from crdtsync.hub.core.pipeline import Pipeline
from crdtsync.hub.outbound.changes.items import ChangeItems
from crdtsync.hub.outbound.changes.progress import Refusal
from crdtsync.hub.outbound.changes.reader import Step
from crdtsync.hub.outbound.delivery import OUTCOMES, spans_of
from crdtsync.hub.outbound.failures import Failures
from crdtsync.hub.outbound.weights import LARGE_BYTES_MAX
from crdtsync.hub.outbound.writer import Writer
from crdtsync.hub.store.pieces import Reference
from crdtsync.hub.store.pii import masked
from crdtsync.hub.tasks.worker import Worker, backoff

log = logging.getLogger("crdtsync.hub")


class Batch:
    """Steps of different records."""

    def __init__(self, items: ChangeItems, size: int, forced: bool) -> None:
        self._items, self._size, self.forced = items, size, forced
        self.unsent: dict[str, tuple[Step, Item]] = {}  # by key
        self.attempts: Counter[str] = Counter()
        self.refusals: list[Refusal] = []
        self._large_bytes = 0

    def add(self, step: Step) -> bool:
        """False if the step has to wait for the next batch."""
        if step.key in self.unsent or len(self.unsent) >= self._size or self._large_bytes > LARGE_BYTES_MAX:
            return False
        if (item := self._items.item(step)) is not None:
            item.write.forced = self.forced
            self.unsent[step.key] = step, item
            values = (value for record in (step.before, step.after) if record for value in record.values())
            self._large_bytes += sum(reference.size for reference in map(Reference.parse, values) if reference)
        return True


class Sender:
    def __init__(
        self, pipeline: Pipeline, route: Route, worker: Worker, go_on: Callable[[], None], *, measures_from: float
    ) -> None:
        """`go_on` raises if the flow has to stop.  Changes from before `measures_from` have no latency."""
        self._pipeline, self._flow, self._worker, self._go_on = pipeline, route.flow, worker, go_on
        self._measures_from = measures_from
        self._items = ChangeItems(route.mapper)
        self.failures = Failures(pipeline, route)
        self._writer = Writer(route.flow, self, worker)
        self._spans = spans_of(pipeline, route)

    def new_batch(self, *, forced: bool = False) -> Batch:
        """`forced`: an operator has asked for its steps."""
        flow = self._flow
        size = min(flow.batch_size, max(1, int(flow.rate))) if flow.rate else flow.batch_size
        return Batch(self._items, size, forced)

    def send(self, batch: Batch) -> None:
        """After an exception, another call sends what is left."""
        while items := [item for _, item in batch.unsent.values()]:
            if self._flow.dry_run:
                self._log_dry_run(batch)
                return
            if self._worker.state == "open":  # a half-open breaker probes with one change
                del items[1:]
            if delay := self._attempt(batch, items):
                self._worker.sleep(delay)
            if batch.unsent:
                self._go_on()

    def _attempt(self, batch: Batch, items: list[Item]) -> float:
        """Returns how long to wait before the next."""
        spans, writes = self._spans, [item.write for item in items]
        if spans:
            spans.start([write.key for write in writes], writes, batch.attempts, batch.forced)
        with spans.sending(len(items)) if spans else nullcontext():
            answers = self._writer.write(items)
        results = [self._settle(batch, item, answer) for item, answer in zip(items, answers, strict=True)]
        if spans:
            spans.end(writes, results)
        self._measure(items, results, batch.forced)
        retried = [(write, result) for write, result in zip(writes, results, strict=True) if result.status == "retry"]
        waits = (
            max(result.retry_after, backoff(self._flow, batch.attempts[write.key], self._worker.clock.random))
            for write, result in retried
        )
        return max(waits, default=0)

    def _settle(self, batch: Batch, item: Item, answer: Result) -> Result:
        """Returns the result as `ok`, `retry` or `rejected`."""
        key, reason = item.write.key, answer.reason
        batch.attempts[key] += 1
        if answer.status in ("retry", "stale"):
            if batch.attempts[key] < self._flow.attempts:
                return Result("retry", reason, retry_after=answer.retry_after)
            reason = f"Gave up after {batch.attempts[key]} attempts: {reason}"
        step, _ = batch.unsent.pop(key)
        if answer.status == "ok":
            return answer
        old, new = (None if each is None else self._items.selected(each) for each in (step.before, step.after))
        reason = self.failures.scrub(reason, item, Item(item.write, old or {}))
        batch.refusals.append(Refusal(step, reason, batch.attempts[key], {"old": old, "new": new}))
        return Result("rejected", reason)

    def _measure(self, items: list[Item], results: list[Result], forced: bool) -> None:
        stats, name, now = self._pipeline.stats, self._flow.name, self._pipeline.clock.time()
        for status, number in Counter([result.status for result in results]).items():
            stats.count(name, "out", OUTCOMES[status], number)
        if not forced:
            times = [item.write.time for item, result in zip(items, results, strict=True) if result.status == "ok"]
            stats.latency(name, "total", [now - changed for changed in times if changed >= self._measures_from])

    def _log_dry_run(self, batch: Batch) -> None:
        flow = self._flow
        for key, (_, item) in batch.unsent.items():
            what = "the deletion" if item.write.deleted else f"a change to {masked(item.values)!r:.2000}"
            log.info("%s (dry run) would send %s of %s:%s", flow.name, what, flow.entity, key)
        self._pipeline.stats.count(flow.name, "out", "dry_run", len(batch.unsent))
        batch.unsent.clear()

    # -- for the writer

    def sending(self, items: list[Item]) -> None:
        """The change log has all that has to survive a crash."""

    def unanswered(self, items: list[Item]) -> None:
        """They stay in their batch."""
