"""Writes a mirror's transaction.  For each table:

1. Rows get their new keys; see `moves.py`.
2. The rows that are gone are deleted, and the others get their final values.
3. The rows that need each other's unique values are taken out together, and put back with their final values.
4. What was refused is tried once more, the new rows last.  If it is refused again, it becomes a dead letter.

A large transaction of the source has several *parts*, of which only one is in memory.  A row that one part cannot write
goes with the next, which may free its unique value.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import nullcontext
from typing import NamedTuple

from crdtsync.hub.config.ids import field_of
from crdtsync.hub.connector import Connector, Result, TransactionRefused, Unavailable
from crdtsync.hub.kit.row_locks import lock_behind
from crdtsync.hub.mapping.pages import Item
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.outbound.batches import Attempts, Batch, Dues, Part
from crdtsync.hub.stages.outbound.delivery import Delivery, Interrupted
from crdtsync.hub.stages.outbound.dues import Due
from crdtsync.hub.stages.outbound.mirror.erasures import has_erasures, refused_erasures
from crdtsync.hub.stages.outbound.mirror.moves import Moves, is_overtaken
from crdtsync.hub.stages.outbound.mirror.unique_values import contested_keys, frees_values
from crdtsync.hub.stages.outbound.one_way import OneWay
from crdtsync.hub.stages.outbound.ordered.at_once import AtOnce
from crdtsync.hub.stages.outbound.ordered.locking import Locking
from crdtsync.hub.stages.outbound.ordered.tables import Tables
from crdtsync.hub.stages.outbound.ordered.window import RECORDS_MAX

ATOMIC_ATTEMPTS = 2  # that the database may refuse as a whole.  The rows at fault then show only without a transaction

Parts = dict[str, Part]  # by flow


class Changes(NamedTuple):
    """Holds one part of a transaction, for all flows."""

    dues: Dues
    moves: Mapping[str, Moves]  # by flow


class MirrorTransaction(Batch):
    def __init__(
        self,
        first: Changes,
        further: Callable[[], Iterator[Changes]] | None,
        attempts: Attempts,
        tables: Tables,
        locking: Locking,
    ) -> None:
        """`further` yields the other parts, if there are any."""
        super().__init__(first.dues, attempts)
        self._first, self._further, self._tables, self._locking = first, further, tables, locking
        self._at_once = AtOnce(self.parts, tables, lambda _: False, locking)
        self.giving_way = locking.giving_way

    @property
    def is_simple(self) -> bool:
        """Whether its items are all that it writes, and need no look at other rows."""
        return not (self._first.moves or self._further or any(map(has_erasures, self.parts.values())))

    @property
    def may_take_parents(self) -> bool:
        """Whether a row may lose its key or a unique value."""
        return not self.is_simple or any(map(self._may_take_parents, self.parts.values()))

    def _may_take_parents(self, part: Part) -> bool:
        if any(item.write.deleted for item in part.items):
            return True
        if (share := part.due.share) is None or len(share.created) == len(share.versions):
            return False
        return frees_values(share.pages, self._unique_fields(part.delivery.flow))

    def _unique_fields(self, flow: Flow) -> set[str]:
        return {field_of(flow, name) for key in self._tables[flow.name].unique_keys for name in key}

    @property
    def resources(self) -> list[str]:
        return super().resources if self.is_simple else [part.delivery.flow.resource for part in self.parts.values()]

    def may_be_one_request(self, connector: Connector) -> bool:
        return self.is_simple and self._at_once.may_try(connector)

    def _send_all(self, connector: Callable[[], Connector]) -> None:
        self._is_atomic = True
        try:
            with connector().without_foreign_keys():
                if not (self.is_simple and self._at_once.write(connector(), self.deferred_look)):
                    self._look_at_triggers()
                    self._commit(connector())
            self.pause = self._locking.rest()
        except Unavailable as error:
            if not self._is_atomic or (lock := lock_behind(error)) is None:
                raise
            self.pause, self.is_postponed = self._locking.give_way(error, lock, self.parts), True

    def _commit(self, connector: Connector) -> None:
        for attempt in range(ATOMIC_ATTEMPTS + 1):
            self._is_atomic = attempt < ATOMIC_ATTEMPTS
            try:
                with connector.transaction() if self._is_atomic else nullcontext():
                    parts, delivered = self._write_parts(connector)
                break
            except TransactionRefused as error:
                if not self._is_atomic:
                    raise Unavailable(error.reason) from None
        for flow, part in parts.items():
            due = self.parts[flow].due  # by which the turn stores its cursor, and repeats writes
            due.share, due.rewinder = part.due.share, part.due.rewinder
            if delivered[flow]:
                part.delivery.worker.context.stats.count(flow, "out", "delivered", delivered[flow])
        self.parts = parts

    def _write_parts(self, connector: Connector) -> tuple[Parts, Counter[str]]:
        """Return the last part, and by flow how many records the earlier ones have delivered."""
        if self._is_atomic:
            self._locking.begin(connector)
        parts, delivered = self.parts, Counter[str]()
        self._write(connector, parts, self._first.moves)
        for changes in self._further() if self._further else ():
            earlier, parts = parts, {each.flow.name: _planned(each, due) for each, due in changes.dues.items()}
            for flow, part in parts.items():
                delivered[flow] += _settle(earlier[flow], part)
            self._write(connector, parts, changes.moves)
        return parts, delivered

    def _write(self, connector: Connector, parts: Parts, moves: Mapping[str, Moves]) -> None:
        if self._is_atomic and self._locking.locks_first(parts):
            self._locking.lock(connector, parts)
        for flow, part in parts.items():
            part.results = {}
            if self._further and self._is_atomic and is_overtaken(part):  # its keys now belong to other rows
                part.results = dict.fromkeys((item.write.key for item in part.items), Result())
                continue
            if flow in moves and self._is_atomic:
                moves[flow].write(part)
            if has_erasures(part):
                part.results |= refused_erasures(connector, flow, parts, self._tables)
            self._write_table(part)

    def _write_table(self, part: Part) -> None:
        delivery, share = part.delivery, part.due.share
        items = [item for item in part.items if item.write.key not in part.results] if part.results else part.items
        if deletions := [item for item in items if item.write.deleted]:
            _send(part, deletions)
            items = [item for item in items if not item.write.deleted]
        contested: set[str] = set()
        if share is not None and len(items) > 1 and len(share.created) < len(share.versions):
            contested = contested_keys(share.pages, self._unique_fields(delivery.flow))
        _send(part, [item for item in items if item.write.key not in contested] if contested else items)
        if not (rest := _unwritten(part, items)) or len(items) == 1:
            return
        existing = [item for item in rest if not (item.error or item.write.only_new or delivery.flow.is_keyless)]
        if len(existing) > 1 and self._is_atomic and delivery.route.moves_rows:  # it would rewrite a history's past
            results = zip(existing, delivery.rewrite(existing), strict=True)
            part.results |= {item.write.key: result for item, result in results if result.status == "ok"}
        _send(part, _unwritten(part, existing))  # first, since a new row may need a value that one of them gives up
        tried = {item.write.key for item in existing}
        _send(part, _unwritten(part, [item for item in rest if item.write.key not in tried]))


def _send(part: Part, items: list[Item]) -> None:
    for some in part.delivery.calls(items):
        part.results.update(zip([item.write.key for item in some], part.delivery.send(some), strict=True))


def _unwritten(part: Part, items: list[Item]) -> list[Item]:
    """Return the items that have not been sent, or that another write may cure."""
    results = part.results
    return [item for item in items if (result := results.get(item.write.key)) is None or result.curable]


def _planned(delivery: Delivery, due: Due) -> Part:
    worker = delivery.worker
    if worker.stopping or worker.paused:
        raise Interrupted
    worker.waits.note_progress()
    part = Part(delivery, due, Counter())
    part.add(due.keys)
    return part


def _settle(part: Part, following: Part) -> int:
    """Store the results of a part that is not committed yet, and return how many of its records are written.

    If the commit fails, all of it is written again.  So only the digests of what was sent must not be stored yet.
    """
    settled: list[Item] = []
    results: list[Result] = []
    for item in part.items:
        result = part.results[item.write.key]
        if item.write.key in following.keys and result.status != "ok":
            continue
        is_curable = result.curable and len(following.items) < 2 * RECORDS_MAX
        if is_curable or result.status in ("retry", "stale"):
            following.keys.add(item.write.key)
            following.items.append(item)
        else:
            settled.append(item)
            results.append(result)
    assert isinstance(part.delivery.planner, OneWay)
    part.delivery.planner.confirm(settled, results, Counter(), is_committed=False)
    return sum(result.status == "ok" for result in results)
