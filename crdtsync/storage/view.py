"""A point-in-time view of a bucket: taken quickly under the store's lock, and read without it.

Encoded rows, a frozen memtable and a table snapshot are all immutable, so a shallow copy of the active memtable is
enough.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from itertools import chain, islice
from typing import TypeVar

from crdtsync.clocks.vector import Clock
from crdtsync.errors import RowDamaged
from crdtsync.kernels import LOG_KEY, layer_scan, pairs_take, rows_newer, rows_size
from crdtsync.rows.packed import Row
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.table.encoding import LOG, LOOKUP_BATCH, read_many, read_rows, rowkey_of
from crdtsync.storage.table.kv import READ_BYTES_MAX, Snapshot
from crdtsync.storage.util.timeslice import Sliced, sort_in_slices

T = TypeVar("T")
SLICE = 1000  # rows per slice
MEMTABLE_SLICE = 4000  # the same for a memtable, whose rows need no decoding
ESTIMATED_FROM = 50_000  # rows in the table; any delta of a smaller one is read quickly
SORTED_LOOKUPS = 65_536  # rows that are looked up in key order, so that neighbours share the read of their block
# Looking up a row costs as much as scanning from 4 large rows to 32 small ones, since it reads a whole block.
LOOKUP_COST_MIN, LOOKUP_COST_MAX, BLOCK_BYTES = 4, 32, 4096
PROBES, PROBE_EVENTS = 64, 16  # the places at which an estimate reads the event log, and the events at each


def in_slices(items: Iterable[T]) -> Iterator[list[T]]:
    """Yield the items in lists of up to SLICE."""
    rest = iter(items)
    while some := list(islice(rest, SLICE)):
        yield some


def in_pages(rows: Iterator[Row]) -> Iterator[list[Row]]:
    """Like `in_slices`, but also limit each list by the size of its rows."""
    while some := pairs_take(rows, SLICE, READ_BYTES_MAX)[0]:
        yield some


def _as_empty_slices(work: Sliced[T]) -> Generator[list[Row], None, T]:
    """Yield an empty slice for each time slice of the work, and return its result."""
    while True:
        try:
            next(work)
        except StopIteration as end:
            result: T = end.value
            return result
        yield []


class View:
    """The rows of a bucket at one moment. The view owns `snapshot` and closes it."""

    def __init__(self, bucket: Bucket, snapshot: Snapshot) -> None:
        self._bucket, self._snapshot = bucket, snapshot
        self._clock, self._table_clock = dict(bucket.clock), dict(bucket.table_clock)
        self._active = bucket.active.rows.copy()
        self._frozen = {} if bucket.frozen is None else bucket.frozen.rows
        self._table_count = bucket.rows
        self._estimate: tuple[Clock, int] | None = None  # the last one, with the version vector that it is for
        self.closed = False

    def close(self) -> None:
        """Close the snapshot. Idempotent."""
        self.closed = True
        self._snapshot.close()

    def rows_beyond(self, clock: Clock) -> Iterator[list[Row]]:
        """Yield slices of the distinct rows with a maximal event beyond `clock`, unordered. Raises RowDamaged."""
        yield from self._memtable_rows(clock)
        for rows in self._table_rows(clock):
            yield rows_newer(rows, clock) if clock else rows

    def estimate_if_many(self, clock: Clock) -> int:
        """Estimate the bytes of the table's rows beyond `clock` if they are much of a large table; else return 0.

        The number of events says little, since a few rows may have them all. So this samples the event log.
        """
        if self._estimate is None or self._estimate[0] != clock:
            self._estimate = clock, self._sample(clock)
        return self._estimate[1]

    def _sample(self, clock: Clock) -> int:
        spans = {actor: range(clock.get(actor, 0), last) for actor, last in self._table_clock.items()}
        events = sum(map(len, spans.values()))
        if self._table_count < ESTIMATED_FROM or LOOKUP_COST_MAX * events < self._table_count:
            return 0
        stride, keys = max(events // PROBES, PROBE_EVENTS), set[bytes]()
        for actor, span in spans.items():
            for after in span[stride // 2 :: stride]:
                keys.update(self._probe(actor, after))
        scale = stride / PROBE_EVENTS
        if LOOKUP_COST_MAX * scale * len(keys) < self._table_count:
            return 0
        size = sum(map(rows_size, in_pages(self._look_up(sorted(keys)))))
        if max(BLOCK_BYTES * len(keys) / (size + 1), LOOKUP_COST_MIN) * scale * len(keys) < self._table_count:
            return 0
        return int(size * min(scale, self._table_count / len(keys)))

    def _probe(self, actor: int, after: int) -> Iterator[bytes]:
        """Yield the row keys of those of an actor's next `PROBE_EVENTS` events that have not been superseded."""
        start, stop = (LOG_KEY.pack(self._bucket.number, actor, after + 1 + more) for more in (0, PROBE_EVENTS))
        count = sum(1 for _ in self._snapshot.range(LOG, start, stop))
        return filter(None, islice(self._bucket.table_beyond(self._snapshot, actor, after), count))

    def _memtable_rows(self, clock: Clock) -> Iterator[list[Row]]:
        """Yield slices of the memtables' rows beyond `clock`."""
        active = self._active
        yield from layer_scan(active, clock, MEMTABLE_SLICE)
        for rows in layer_scan(self._frozen, clock, MEMTABLE_SLICE):
            yield [row for row in rows if row[0] not in active]

    def _table_rows(self, clock: Clock) -> Iterator[list[Row]]:
        """Yield the table rows that the event log refers to and that no memtable shadows.

        Scans the entire table instead if many rows are needed, or if the event log is corrupt or refers to a missing
        row (whose key is corrupt). The scan gives the same result, and detects the corruption.
        """
        number, snapshot, seen = self._bucket.number, self._snapshot, set[bytes]()
        active, frozen = self._active, self._frozen
        full_scan = not any(clock.get(actor) for actor in self._table_clock) or self.estimate_if_many(clock) > 0
        if full_scan or not (yield from self._logged_rows(clock, seen)):
            for rows in in_pages(read_rows(snapshot, number, b"", None, self._on_corrupt_row, clock=clock or None)):
                for shadowed in (active, frozen, seen):
                    rows = [row for row in rows if row[0] not in shadowed] if shadowed else rows
                yield rows

    def _logged_rows(self, clock: Clock, seen: set[bytes]) -> Generator[list[Row], None, bool]:
        """Yield the rows of `_table_rows` by the event log, and add their keys to `seen`. Return False if corrupt."""
        wanted: list[bytes] = []
        for keys in in_slices(self._logged(clock)):
            fresh = set(filter(None, keys)).difference(seen).difference(self._active).difference(self._frozen)
            seen |= fresh
            wanted += fresh
            if None in keys:
                yield from self._rows_of(wanted)
                return False
            if len(wanted) >= SORTED_LOOKUPS:
                if not (yield from self._rows_of(wanted)):
                    return False
                wanted = []
            yield []
        return (yield from self._rows_of(wanted))

    def _rows_of(self, keys: list[bytes]) -> Generator[list[Row], None, bool]:
        """Yield slices of the table's rows of these distinct keys. Return whether it has them all."""
        found, ordered = 0, (yield from _as_empty_slices(sort_in_slices(keys)))
        for rows in in_pages(self._look_up(ordered)):
            found += len(rows)
            yield rows
        return found == len(keys)

    def _look_up(self, keys: list[bytes]) -> Iterator[Row]:
        batches = (keys[at : at + LOOKUP_BATCH] for at in range(0, len(keys), LOOKUP_BATCH))
        number, snapshot = self._bucket.number, self._snapshot
        return chain.from_iterable(read_many(snapshot, number, some, self._on_corrupt_row) for some in batches)

    def _logged(self, clock: Clock) -> Iterator[bytes | None]:
        """Yield the row keys of the events beyond `clock` in the table's event log; None for a corrupt entry."""
        for actor, seq in self._clock.items():
            known = clock.get(actor, 0)
            if known < min(seq, self._table_clock.get(actor, 0)):
                yield from self._bucket.table_beyond(self._snapshot, actor, known)

    def _in_memtables(self, key: bytes) -> bool:
        """Return whether a memtable has the row, which makes the table's copy stale."""
        return key in self._active or key in self._frozen

    def _on_corrupt_row(self, key: bytes, value: bytes) -> None:
        """Handle a row that fails its checksum. It may have been repaired since, so the bucket rereads it.

        The reread bypasses the cache: an intact cached copy would hide the corruption, and it would never be repaired.
        """
        rowkey = rowkey_of(key, value)
        if rowkey is not None and self._in_memtables(rowkey):
            return
        with self._bucket.lock:
            if rowkey is None:
                self._bucket.quarantine(key, value)
            else:
                self._bucket.in_table(rowkey)
        raise RowDamaged(f"Row {rowkey!r} of bucket {self._bucket.name!r} fails its checksum.")
