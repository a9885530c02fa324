"""A transaction on one bucket: an overlay of changed rows that either becomes one WAL record or is discarded."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import islice, takewhile
from typing import TYPE_CHECKING, Any

from sortedcontainers import SortedList

from crdtsync.errors import InvariantViolated
from crdtsync.kernels import Draft, TxnState
from crdtsync.rows.packed import Row
from crdtsync.storage.memtable import PageEvents

if TYPE_CHECKING:
    from crdtsync.clocks.hybrid import HybridClock
    from crdtsync.kernels import BulkRows
    from crdtsync.storage.bucket import Bucket

BelowMany = Callable[[list[bytes]], list[bytes | None]]
FEW = 256  # up to this many written rows a scan filters them linearly; beyond it they are kept sorted


class Txn(TxnState):
    """Reads see the transaction's own writes. Each `next_event` must be followed by exactly one `put`."""

    __slots__ = (
        "_active", "bulk", "is_edge", "node", "on_commit", "packed_rows", "records", "result", "saved_bytes", "syncs",
    )  # fmt: skip
    _bucket: Bucket
    _hybrid: HybridClock

    def __init__(self, bucket: Bucket, actor: int, hybrid: HybridClock, node: str = "", is_edge: bool = False) -> None:
        self.node = node  # name of the node that writes
        self.result: Any = None  # what the last operation returned
        self.syncs = False
        # Called under the store's lock once the rows are installed, before any listener. An interrupt may repeat it.
        self.on_commit: Callable[[Txn], None] | None = None
        self._bucket, self._hybrid, self.is_edge = bucket, hybrid, is_edge
        self._active = bucket.active  # the store's lock is held for the whole life of a transaction
        self._order: SortedList | None = None  # sorted keys of `rows`, built by the first scan after many puts
        self.actor = actor  # index that this transaction writes under
        self.first = self.next = bucket.clock.get(actor, 0) + 1  # seq of the first event, and of the next
        self.rows: dict[bytes, bytes | None] = {}  # rows written
        self.before: dict[bytes, bytes | None] = {}  # the previous encoding of every row read or written
        self.keys: list[bytes] = []  # row key of each event
        self.bulk: BulkRows | None = None  # the output of a bulk call or a page; replaces `rows` and `before`
        self.records: dict[bytes, bytes] = {}  # a page's packed records; in `keys`, each prefix stands for its fields
        self.packed_rows = self.saved_bytes = 0  # their fields, and the bytes that packing saves in the WAL
        self._draft = Draft(bucket, hybrid, actor, self.first, self.rows, self.before, self.keys)

    def preload(self, rowkeys: list[bytes]) -> None:
        """Read rows in bulk, for `get`. They are not cached, because they are about to be written."""
        if len(rowkeys) > 1:
            before, active = self.before, self._active.rows_among(rowkeys)
            unread = [key for key in rowkeys if key not in before and key not in active]
            before.update(zip(unread, self._bucket.below_many(unread), strict=True))

    def scan(self, prefix: bytes, after: bytes = b"", limit: int = 1000) -> list[Row]:
        """Return up to `limit` rows that start with `prefix` and sort after `after`, in order. Raises RowDamaged."""
        rows = self._draft.scan(prefix, after, limit)
        if rows is not None:
            return rows
        rows = self._bucket.scan(prefix, after, limit)
        self.before.update((key, image) for key, image in rows if key not in self.before)
        own_keys = self._own_keys(prefix, after, limit)
        if not own_keys:
            return rows
        merged: dict[bytes, bytes | None] = dict(rows)
        last_key = rows[-1][0] if len(rows) == limit else None
        merged.update((key, self.rows[key]) for key in own_keys if last_key is None or key <= last_key)
        return [(key, image) for key, image in sorted(merged.items()) if image is not None][:limit]

    def _own_keys(self, prefix: bytes, after: bytes, limit: int) -> list[bytes]:
        """Return the first `limit` keys written by this transaction that are in the range of the scan."""
        if len(self.rows) <= FEW:
            first = max(prefix, after)
            found = [key for key in self.rows if key >= first and key.startswith(prefix) and key != after]
            return sorted(found)[:limit]
        if self._order is None:  # maintained from now on, because a batch may scan before each write
            self._order = SortedList(self.rows)
        beyond = self._order.irange(max(prefix, after), None, inclusive=(after < prefix, True))
        return list(islice(takewhile(lambda key: key.startswith(prefix), beyond), limit))

    def run_page(self, operations: list[Any]) -> int:
        """Like `run_fast` from index 0, for a batch that is the entire transaction. See `Draft.run_page`."""
        if self.keys:
            return 0
        stopped, self.bulk = self._draft.run_page(operations)
        self._note_page()
        return stopped

    def run_encoded(self, backend: Any, registers: bytes, records: bytes) -> bool:
        """Return whether the entire transaction could be run like this. See `Draft.run_encoded`."""
        self.bulk = self._draft.run_encoded(backend, registers, records)
        self._note_page()
        return self.bulk is not None

    def _note_page(self) -> None:
        if self.bulk is not None and self.bulk.records:
            self.records = self.bulk.records
            self.packed_rows, self.saved_bytes = self.bulk.records_size()
        self.next = self.first + len(self.events())

    def run_fast(self, operations: list[Any], first: int) -> int:
        """Run operations from index `first` on the fast path. Return the index of the first one that it cannot run."""
        events = len(self.keys)
        stopped = self._draft.run(operations, first)
        self.next += len(self.keys) - events
        if self._order is not None:
            self._order.update({key for key in self.keys[events:] if key not in self._order})
        return stopped

    def layers(self) -> tuple[tuple[dict[bytes, bytes | None], ...], BelowMany | None]:
        """Like `Bucket.layers`, but the fallback function looks up many rows at once, for the bulk kernels."""
        layers, below = self._bucket.layers()
        return layers, None if below is None else self._bucket.below_many

    def columns(self) -> tuple[list[bytes], list[bytes | None], list[bytes | None]]:
        """Return the written keys, their new encodings and their old ones (which may be None for memtable rows).

        The fields of `records` are not among them.
        """
        if self.bulk is not None:
            return self.bulk.keys, self.bulk.images, self.bulk.before
        keys, before = list(self.rows), self.before
        aligned = len(before) == len(keys) and list(before) == keys  # no other row was read, which is usual
        return keys, list(self.rows.values()), list(before.values() if aligned else map(before.get, keys))

    def overwritten_rows(self) -> list[Row]:
        """Return the written rows that existed before, with their old encodings. Call it before the commit."""
        keys, _, before = self.columns()
        active = self._active.rows_among(keys)
        return [(key, image) for key, old in zip(keys, before, strict=True) if (image := old or active.get(key))]

    def events(self) -> Sequence[bytes]:
        """Return the row key of each event."""
        if not self.records:
            return self.keys
        return PageEvents(self.keys, self.records, len(self.keys) - len(self.records) + self.packed_rows)

    def stamping(self) -> tuple[int, int]:
        """Return the inputs of `stamp`: the timestamp of the local time, and the stamp floor."""
        return self._hybrid.now(), self._bucket.stamp_floor

    def now_us(self) -> int:
        """Return the local wall time in microseconds since 1970."""
        return self._hybrid.now_us()

    def sync_before_publishing(self) -> None:
        """Make the commit sync the WAL before it releases the store's lock."""
        self.syncs = True

    def remove_later(self, scope: bytes) -> None:
        """Have an expired scope removed in the background, without waiting for other nodes, even if this fails."""
        self._bucket.deadlines.demanded.add(scope)

    def check(self) -> None:
        """Raise InvariantViolated if an event has no matching put."""
        if self.first + len(self.events()) != self.next:
            raise InvariantViolated("an event without a put of its own")
