"""A transaction on one bucket: an overlay of changed rows that either becomes one WAL record or is discarded."""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice, takewhile
from typing import TYPE_CHECKING, Any

from sortedcontainers import SortedList

from crdtsync.kernels import TxnState
from crdtsync.rows.packed import Row
from crdtsync.storage.memtable import PageEvents

if TYPE_CHECKING:
    from crdtsync.clocks.hybrid import HybridClock
    from crdtsync.storage.bucket import Bucket

BelowMany = Callable[[list[bytes]], list[bytes | None]]
FEW = 256  # up to this many written rows a scan filters them linearly; beyond it they are kept sorted


class Txn(TxnState):
    """Reads see the transaction's own writes. Each `next_event` must be followed by exactly one `put`."""

    __slots__ = ()
    _bucket: Bucket
    _hybrid: HybridClock

    def preload(self, rowkeys: list[bytes]) -> None:
        """Read rows in bulk, for `get`. They are not cached, because they are about to be written."""
        if len(rowkeys) > 1:
            before, active = self.before, self._bucket.active.rows_among(rowkeys)
            unread = [key for key in rowkeys if key not in before and key not in active]
            before.update(zip(unread, self._bucket.below_many(unread), strict=True))

    def summary(self, prefix: bytes) -> Any:
        """Return the summary of an object whose type has one, or None if this transaction has written to the object."""
        return None if self._own_keys(prefix, b"", 1) else self._bucket.summaries.of(self._bucket, prefix)

    def _with_own_rows(self, rows: list[Row], prefix: bytes, after: bytes, limit: int) -> list[Row]:
        """Complete `scan` for a range that is not of a small key, given the bucket's rows."""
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

    def layers(self) -> tuple[tuple[dict[bytes, bytes | None], ...], BelowMany | None]:
        """Like `Bucket.layers`, but the fallback function looks up many rows at once, for the bulk kernels."""
        layers, below = self._bucket.layers()
        return layers, None if below is None else self._bucket.below_many

    def overwritten_rows(self) -> list[Row]:
        """Return the written rows that existed before, with their old encodings. Call it before the commit."""
        keys, _, before = self.columns()
        active = self._bucket.active.rows_among(keys)
        return [(key, image) for key, old in zip(keys, before, strict=True) if (image := old or active.get(key))]

    def _page_events(self) -> PageEvents:
        return PageEvents(self.keys, self.records, len(self.keys) - len(self.records) + self.packed_rows)

    def stamping(self) -> tuple[int, int]:
        """Return the inputs of `stamp`: the timestamp of the local time, and the stamp floor."""
        return self._hybrid.now(), self._bucket.stamp_floor

    def sync_before_publishing(self) -> None:
        """Make the commit sync the WAL before it releases the store's lock."""
        self.syncs = True

    def remove_later(self, scope: bytes) -> None:
        """Have an expired scope removed in the background, without waiting for other nodes, even if this fails."""
        self._bucket.deadlines.demanded.add(scope)
