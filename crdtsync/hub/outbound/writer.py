"""The write stage: calls the connector with a batch of items, through the gate and at the flow's rate."""

from __future__ import annotations

import dataclasses
from typing import Protocol

from crdtsync.hub.commerce.orders.shop_ids import CustomerMapper
from crdtsync.hub.config.checks import copies_json_null
from crdtsync.hub.connector import Result, TransactionRefused, Unavailable, Write
from crdtsync.hub.core.pages import Item
from crdtsync.hub.gate.gate import Gate
from crdtsync.hub.kit.connector_faults import check_results, describe
from crdtsync.hub.kit.json_null import as_none
from crdtsync.hub.outbound.failures import Failures
from crdtsync.hub.spec import Flow
from crdtsync.hub.tasks.worker import Worker, explain

ITEM_ERRORS = (TypeError, ValueError, LookupError, ArithmeticError, AttributeError)  # a connector chokes on an item


def _without_json_null(write: Write) -> Write:
    data, known = as_none(write.data), as_none(write.known)
    if data is write.data and known is write.known:
        return write
    return dataclasses.replace(write, data=data, changed=as_none(write.changed), known=known)


class Planner(Protocol):
    """Whatever has planned the items."""

    failures: Failures

    def sending(self, items: list[Item]) -> None: ...

    def unanswered(self, items: list[Item]) -> None: ...


class Writer:
    def __init__(self, flow: Flow, planner: Planner, worker: Worker) -> None:
        self._flow, self._planner, self._worker = flow, planner, worker
        self._may_have_json_null = copies_json_null(worker.pipeline.config, flow)
        route = worker.pipeline.routes[flow.name]
        self._mapper, self._gate = route.mapper, Gate(worker.pipeline, route)
        self._free_at = 0.0  # when the rate limit allows the next write

    def write(self, items: list[Item]) -> list[Result]:
        """One result for each item.  Raises Unavailable if the system as a whole fails."""
        sendable = [item for item in items if not item.error]
        self.keep_rate(len(sendable))
        self._planner.sending(sendable)
        try:
            results = self.send(items)
        except Exception:
            self._planner.unanswered(sendable)
            raise
        self._worker.succeeded()
        return results

    def keep_rate(self, count: int) -> None:
        """Wait until so many items may be sent."""
        rate, share = self._flow.rate, self._flow.own_keys
        if not rate:
            return
        self._worker.sleep(self._free_at - self._worker.clock.monotonic())
        if share is None or rate >= 1:
            self._free_at = self._worker.clock.monotonic() + count / rate
        elif count:  # one record from each partition at once would exceed the flow's rate, so they take turns
            self._worker.sleep((share.number / share.partitions / rate - self._worker.clock.time()) % (1 / rate))
            self._free_at = self._worker.clock.monotonic() + (count - 0.5) / rate  # which is in time for its next turn

    def send(self, items: list[Item]) -> list[Result]:
        """Only the call of `write`, for joining several in a transaction.  Raises TransactionRefused too."""
        flow, planner, sendable = self._flow, self._planner, [item for item in items if not item.error]
        started = self._worker.clock.monotonic()
        try:
            results = iter(self._gate.write(self._worker.connector, sendable, self._call) if sendable else ())
        except TransactionRefused:
            raise
        except Exception as error:
            wait = error.retry_after if isinstance(error, Unavailable) else 0
            raise Unavailable(planner.failures.scrub(explain(error), *sendable), retry_after=wait) from error
        self._worker.pipeline.stats.latency(
            flow.name, "deliver", [self._worker.clock.monotonic() - started], len(sendable)
        )
        return [Result("rejected", item.error) if item.error else next(results) for item in items]

    def _call(self, items: list[Item]) -> list[Result]:
        """Halve a batch that the connector chokes on, so that one item does not hold up the others."""
        connector, writes = self._worker.connector, [item.write for item in items]
        if self._may_have_json_null and not connector.has_json_null:
            writes = list(map(_without_json_null, writes))
        try:
            results = connector.write(self._flow, writes)
        except ITEM_ERRORS as error:
            if not connector.can("transaction"):  # which may be open, and has undone the call
                self._worker.disconnect()
            if len(items) == 1:
                return [Result("retry", f"The connector failed with {describe(error)}")]
            return [*self._call(items[: len(items) // 2]), *self._call(items[len(items) // 2 :])]
        check_results(results, writes)
        if isinstance(self._mapper, CustomerMapper):
            for write, result in zip(writes, results, strict=True):
                if result.status == "ok" and result.event is not None:
                    self._mapper.learn(write.key, result.event)
        return results
