"""The write stage: calls the connector with a batch of items, through the gate and at the flow's rate."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from operator import attrgetter

from crdtsync.hub.config.checks import copies_json_null
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Result, TransactionRefused, Unavailable, Write
from crdtsync.hub.connectors import connector_class
from crdtsync.hub.kit.connector_faults import check_results, describe
from crdtsync.hub.kit.json_null import as_none
from crdtsync.hub.kit.terms import require_current_term
from crdtsync.hub.mapping.pages import Item
from crdtsync.hub.recovery import held_rows
from crdtsync.hub.rules.privacy.screen import Level, Screen
from crdtsync.hub.spec import COPIES
from crdtsync.hub.stages.commit.checks import checker_for
from crdtsync.hub.stages.core.worker import Worker, explain
from crdtsync.hub.stages.gate.gate import Gate
from crdtsync.hub.stages.inbound.source import Source
from crdtsync.hub.stages.outbound.failures import Failures
from crdtsync.hub.store.inventory import retained
from crdtsync.hub.tasks.lifecycle import conditions
from crdtsync.hub.tasks.lifecycle.conditions import MustWait
from crdtsync.hub.tasks.steps import Steps

KEEPING_VERSIONS = ("files", "delta")  # types of system
ITEM_ERRORS = (TypeError, ValueError, LookupError, ArithmeticError, AttributeError)  # a connector chokes on an item


def _without_json_null(write: Write) -> Write:
    data, known = as_none(write.data), as_none(write.known)
    expected = write.expected and as_none(write.expected)
    if data is write.data and known is write.known and expected is write.expected:
        return write
    return dataclasses.replace(write, data=data, changed=as_none(write.changed), known=known, expected=expected)


def _without(write: Write, columns: set[str]) -> Write:
    data, changed, known, expected, increments = (
        {name: value for name, value in values.items() if name not in columns}
        for values in (write.data, write.changed, write.known, write.expected or {}, write.increments or {})
    )
    return dataclasses.replace(write, data=data, changed=changed, known=known, expected=expected, increments=increments)


def _as_erasure(write: Write) -> Write:
    return dataclasses.replace(write, erase=True)


class Writer:
    def __init__(self, route: Route, gate: Gate, failures: Failures, worker: Worker, source: Source) -> None:
        self._flow, self._mapper, self._gate = route.flow, route.mapper, gate
        self._failures, self._worker, self._clock = failures, worker, worker.clock
        self._source, self._tracker = source if route.two_way else None, source.tracker
        self._may_have_json_null = copies_json_null(worker.context.config, route.flow)
        # A system that keeps past versions loses those of a withheld record too.
        kind, mode = worker.context.config.systems[route.flow.system].type, getattr(route.flow.options, "mode", "")
        self._keeps_versions = (kind in KEEPING_VERSIONS or mode == "history") and not route.two_way
        self._takes_packed = connector_class(kind).takes_packed_writes(route.flow)
        self._screen = Screen.of(worker.context.store, route)
        self._route, self._checker = route, checker_for(worker.context.store) if route.two_way else None
        self._free_at = 0.0  # when the rate limit allows the next write
        self._suspects: set[str] = set()  # the keys of a batch with increments that the connector has choked on

    def keep_rate(self, count: int) -> Steps[None]:
        """Wait until so many items may be sent."""
        rate, share = self._flow.rate, self._flow.own_keys
        if not (rate and count):
            return
        yield self._free_at - self._clock.monotonic()
        if share is None or rate >= 1:
            self._free_at = self._clock.monotonic() + count / rate
        else:  # one record from each partition at once would exceed the flow's rate, so they take turns
            yield (share.number / share.partitions / rate - self._clock.time()) % (1 / rate)
            self._free_at = self._clock.monotonic() + (count - 0.5) / rate  # which is in time for its next turn

    def send(self, items: list[Item]) -> list[Result]:
        """One result for each item.  Raises Unavailable if the system as a whole fails, and TransactionRefused."""
        sendable = [item for item in items if not item.error]
        with self.timed(len(sendable)), self._scrubbed(sendable):
            results = self._gate.write(self._worker.connector, sendable, self._call) if sendable else []
        if len(sendable) == len(items):
            return list(results)
        answers = iter(results)
        return [Result("rejected", item.error) if item.error else next(answers) for item in items]

    def rewrite(self, items: list[Item]) -> list[Result]:
        """`send` for `CanMirror.rewrite`.  The items have no errors."""
        connector = self._worker.connector
        with self.timed(len(items)), self._scrubbed(items):
            return self._gate.write(connector, items, lambda some: connector.rewrite(self._flow, self._prepared(some)))

    def send_new_rows(self, writes: Sequence[Write]) -> bool:
        """Return whether all are created, and none is returned.  They have no personal data.  Raises like `send`."""
        with self.timed(len(writes)), self._scrubbed([]):
            connector = self._worker.connector
            if not self._gate.passes_creations() or (self._may_have_json_null and not connector.has_json_null):
                return False
            self._require_readiness([])  # a new record is not held
            try:
                results = connector.write(self._flow, writes if self._takes_packed else list(writes))
            except ITEM_ERRORS:
                return False
        if not results or len(results) != len(writes):
            return False
        # A connector usually returns the same result for every row, and then one check is enough.
        distinct = results[:1] if results.count(results[0]) == len(results) else results
        return all(result.status == "ok" and result.event is None for result in distinct)

    def writes_for(self, items: list[Item]) -> list[Write] | None:
        """Do all that `send` does before its call.  Returns None if an item may not be sent.  Raises Unavailable."""
        with self._scrubbed(items):
            if any(item.error for item in items) or not self._gate.passes(self._worker.connector, items):
                return None
            return self._prepared(items)

    @contextmanager
    def timed(self, count: int) -> Iterator[None]:
        """Time a call for so many writes."""
        started = self._clock.monotonic()
        yield
        self._worker.context.stats.latency(self._flow.name, "deliver", [self._clock.monotonic() - started], count)

    @contextmanager
    def _scrubbed(self, items: list[Item]) -> Iterator[None]:
        """Keep the personal data of the items out of errors."""
        try:
            yield
        except TransactionRefused:
            raise
        except Exception as error:
            wait = error.retry_after if isinstance(error, Unavailable) else 0
            raise Unavailable(self._failures.scrub(explain(error), *items), retry_after=wait) from error

    def _require_readiness(self, keys: list[str]) -> None:
        """Raise if something that has come up since the turn began forbids the write."""
        if self._source is not None:
            self._source.require_no_new_gap(self._flow)
        follows_migrations = self._flow.table_like or (self._source is not None and self._tracker.is_used)
        if follows_migrations and (reason := self._tracker.reason_to_wait(self._flow)):
            raise MustWait(reason)
        if reason := held_rows.reason_to_plan_again(self._worker.context.store, self._route, keys):
            raise MustWait(reason)
        require_current_term()  # the node may have stood still since it planned

    def _call(self, items: list[Item]) -> list[Result]:
        """Halve a batch that the connector chokes on, so that one item does not hold up the others.

        A part of it may have been applied.  So a batch with increments is given up, and its records next go one by one.
        """
        if self._suspects and len(items) > 1 and any(item.write.key in self._suspects for item in items):
            self._suspects.difference_update(item.write.key for item in items)
            return [result for item in items for result in self._call([item])]
        connector, writes = self._worker.connector, self._prepared(items)
        try:
            results = connector.write(self._flow, writes)
        except ITEM_ERRORS as error:
            if not connector.can("transaction"):  # which may be open, and has undone the call
                self._worker.disconnect()
            if len(items) == 1:
                return [Result("retry", f"The connector failed with {describe(error)}")]
            if any(write.increments for write in writes):
                self._suspects = {write.key for write in writes}
                raise
            return [*self._call(items[: len(items) // 2]), *self._call(items[len(items) // 2 :])]
        check_results(results, writes)
        if self._tracker.is_used and "rejected" in map(attrgetter("status"), results):
            results = self._after_migration(writes, results)
        self._mapper.note_results(writes, results)
        return results

    def _prepared(self, items: list[Item]) -> list[Write]:
        connector, writes = self._worker.connector, [item.write for item in items]
        if self._may_have_json_null and not connector.has_json_null:
            writes = list(map(_without_json_null, writes))
        if (screen := self._screen) is not None and self._keeps_versions:
            writes = [_as_erasure(w) if w.deleted and screen.present_verdict(w.key).hides else w for w in writes]
        self._require_readiness(keys := [write.key for write in writes])
        if self._checker is not None:
            self._checker.check_writes(self._worker.context.config, self._route, keys)
        self._note_withdrawals(writes)
        return writes

    def _note_withdrawals(self, writes: list[Write]) -> None:
        """A removal that has passed the gate also reaches the data that migrations have saved in the system."""
        flow, screen = self._flow, self._screen
        if screen is not None and flow.table_like and (keys := [write.key for write in writes if write.deleted]):
            withdrawn = (key for key in keys if screen.present_verdict(key).level == Level.RECORD)
            retained.note_withdrawn(self._worker.context.store, flow.system, flow.entity, withdrawn)

    def _after_migration(self, writes: list[Write], results: list[Result]) -> list[Result]:
        """A write that was planned before a column went is no dead letter.  Raises MustWait if it may be renamed."""
        flow, connector, columns = self._flow, self._worker.connector, self._mapper.table_columns
        refused = [place for place, result in enumerate(results) if result.status == "rejected" and not result.curable]
        if not refused or (table := connector.catalogue().table(flow.resource)) is None:
            return results
        gone = {name for place in refused for name in writes[place].data if not table.column(name)} - {COPIES}
        is_renamed = bool(gone) and self._tracker.note_repeated_renames(flow, table)
        if is_renamed or any(self._tracker.has_column(flow, name) or name in (columns or ()) for name in gone):
            raise MustWait(conditions.MIGRATION.about(flow.system))
        if gone and columns is not None:
            places = [place for place in refused if not gone.isdisjoint(writes[place].data)]
            again = connector.write(flow, [_without(writes[place], gone) for place in places])
            by_place = dict(zip(places, again, strict=True))
            return [by_place.get(place, result) for place, result in enumerate(results)]
        return results
