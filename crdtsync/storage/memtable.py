"""The memtable: the rows that have changed since the last checkpoint, layered over the row table.

A bucket has an active memtable, and also a frozen one while a checkpoint is writing it. A lookup tries the active
memtable, the frozen one, the cache of clean rows and the row table, in that order. Identifiers that contain `layer`
refer to memtables.

A page of new records enters as *packed records* (native/packed_records.pxi), which become ordinary rows
when something looks at them. A load that nobody reads thus reaches the checkpoint without an object for each field.
The other rows of a snapshot enter as *packed slices* (native/slices.pxi), which are unpacked in the same way.
`rows` unpacks everything and is always right. `rows_for` and `keys` unpack only what they are asked about. `loose`
unpacks nothing. After `unpack_slices`, it suits code that needs no live field of a map.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from itertools import islice
from typing import overload

from sortedcontainers import SortedList

from crdtsync.kernels import (
    Entries,
    LayerState,
    ObjectCache,
    Sorter,
    keys_between,
    keys_bounds,
    layer_keys,
    layer_last,
    layer_log,
    layer_put,
    layer_put_records,
    layer_put_slice,
    records_keys,
    records_rows,
    rows_digest,
)
from crdtsync.rows.keys import MAP

AFTER_SYSTEM = b"\x01"  # the keys of system rows start with a NUL
SYSTEM_ROWS = (b"", AFTER_SYSTEM)
FOLD = 4096  # rows hashed at once
FEW = 256  # up to this many rows of a range are sorted again for each scan
PASSES_MAX = 8  # over all keys, to find the rows of ranges; sorting them costs some dozens of such passes
PLAIN_RANGES = 3  # ranges that are searched without zones, which cost about that many passes to find
ZONE = 128  # consecutive new keys whose least and greatest are noted, so that most searches can skip them
ZONE_COST = 4  # looking at a zone's bounds costs as much as looking at this many keys
MANY = 1000  # above this many keys it pays to use Sorter, which releases the GIL
LARGE_BATCH = 1000  # from this many received rows on, a peer is offered their whole batch rather than logged events
RUNS_SEARCHED = 256  # above this many batches, it pays to add their events to the event log
Run = tuple[int, int, Sequence[bytes]]  # actor, seq of the first of consecutive local events, row key of each
Arrived = tuple[list[bytes], list[bytes | None], list[bytes | None]]  # keys, encoded rows, their previous encodings
ROW_OVERHEAD = 300  # approximate bytes that Python needs per dirty row, beyond its key and encodings


class PageEvents(Sequence[bytes]):
    """The row key of each event of a page with packed records. The keys are made when one is first needed."""

    def __init__(self, heads: list[bytes], records: dict[bytes, bytes], count: int | None = None) -> None:
        """In `heads`, a record's prefix stands for its fields. `count` is the number of events, if it is known."""
        self.heads, self._records, self._count = heads, records, count

    def part(self, heads: list[bytes]) -> PageEvents:
        """Return the events of some of its `heads`."""
        return PageEvents(heads, self._records)

    @cached_property
    def _unpacked(self) -> list[bytes]:
        return records_keys(self.heads, self._records)

    def __bool__(self) -> bool:
        return bool(self.heads)

    def __len__(self) -> int:
        return len(self._unpacked) if self._count is None else self._count

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._unpacked)

    @overload
    def __getitem__(self, index: int) -> bytes: ...
    @overload
    def __getitem__(self, index: slice) -> list[bytes]: ...
    def __getitem__(self, index: int | slice) -> bytes | list[bytes]:
        return self._unpacked[index]


class Memtable(LayerState):
    """Dirty rows by row key. A value of None marks a garbage-collected row."""

    __slots__ = (
        "_arrived_last",
        "_arrived_seen",
        "_is_sealed",
        "_large",
        "_large_last",
        "_packed",
        "_ranges",
        "_received",
        "_received_slices",
        "_searched",
        "_zones",
        "has_received_records",
        "replaced",
    )

    def __init__(self) -> None:
        self.loose: dict[bytes, bytes | None] = {}  # the rows that are not in a packed record or slice
        self.records: dict[bytes, bytes] = {}  # packed records by prefix; `loose` has no row with such a prefix
        self.slices: list[Entries] = []  # packed slices in key order; `loose` has none of their rows
        self.packed_rows = 0  # the number of rows in both
        self.is_shared = False  # a checkpoint reads both dicts, so unpacking has to replace them with copies
        self._packed: tuple[bytes, bytes] | None = None  # their row keys are at least the first, and below the second
        self.origin: dict[bytes, bytes | None] = {}  # each row's encoding below this memtable, if it had one
        # Rows changed since the last `fold`, with the encoding that it counted. None before the first: all rows.
        self.pending: dict[bytes, bytes | None] | None = None
        self.log: dict[int, dict[int, bytes]] = {}  # event log, actor -> {seq: row key}; may hold superseded events
        self.arrived: list[Arrived] = []  # non-local rows that are not in the event log yet
        self._arrived_last: dict[int, int] = {}  # covers the events in the first `_arrived_seen` items of `arrived`
        self._arrived_seen = 0
        self._large: list[Arrived] = []  # like `arrived`, for batches that `some_beyond` does not log
        self._large_last: list[dict[int, int]] = []  # a version vector of each, as far as they have been computed
        self._received: list[dict[bytes, bytes]] = []  # packed records from a peer whose rows are not in `arrived` yet
        self._received_slices: list[tuple[Entries, dict[int, int]]] = []  # not in `_large` yet; with covering vectors
        self.has_received_records = False
        self.runs: list[Run] = []  # events of local batches that are not in the event log yet
        self.size = 0  # approximate bytes of the WAL records that produced the rows, of `origin` and of overhead
        self.replaced = 0  # bytes in `origin` that `Core.add_dirty` has yet to add to `size`
        self._folded = 0
        self._is_sealed = False  # whether `_folded` is final
        self._fresh: list[bytes] = []  # keys of `loose` in insertion order
        self._sorted = 0  # how many of them are in `_order`
        self._order: SortedList[bytes] | None = SortedList()  # None if it must be rebuilt from `loose`
        # (start, stop) -> how many of `_fresh` were searched, and those in the range; incomplete if more than `FEW`.
        self._ranges: dict[tuple[bytes, bytes], tuple[int, list[bytes]]] = {SYSTEM_ROWS: (0, [])}
        self._searched = 0  # keys of `_fresh` that were looked at for them
        self._zones: list[tuple[bytes, bytes]] = []  # the bounds of each full zone of `_fresh`, as far as known
        self._ragged: set[int] = set()  # actors whose event log is not sorted by seq

    def row_count(self) -> int:
        """Return the number of rows, including those in packed records and slices."""
        return len(self.loose) + self.packed_rows

    def rows_among(self, rowkeys: list[bytes]) -> dict[bytes, bytes | None]:
        """Like `rows_for`, for many row keys."""
        for rowkey in rowkeys if self.packed_rows else ():
            self.rows_for(rowkey)
        return self.loose

    def add_rows(
        self, keys: list[bytes], images: list[bytes | None], before: list[bytes | None], objects: ObjectCache
    ) -> None:
        """Add rows that no local event produced. Their events are added to the event log lazily."""
        has_events = any(images)  # collected rows have none.  An interrupt must not part the rows from their events
        batches = self.arrived if len(keys) < LARGE_BATCH else self._large
        self.replaced += layer_put(self, keys, images, before, objects)
        if has_events:
            batches.append((keys, images, before))

    def add_records(self, records: dict[bytes, bytes], objects: ObjectCache) -> None:
        """Add at least one packed record of a new key."""
        ((least, greatest),) = keys_bounds(list(records), 0, len(records))
        start, stop = self._packed or (least, b"")
        self._packed = min(start, least), max(stop, greatest + b"\xff")  # no field name has that byte
        layer_put_records(self, records, objects)

    def add_received_records(self, records: dict[bytes, bytes], objects: ObjectCache) -> None:
        """Like `add_records`, for those of a snapshot. Their events are added to the event log lazily."""
        self.has_received_records = True
        self.add_records(records, objects)
        self._received.append(records)

    def add_slice(self, rows: Entries, last: dict[int, int], objects: ObjectCache) -> None:
        """Add a packed slice, whose events `last` covers. They are added to the event log lazily."""
        self._received_slices.append((rows, last))
        try:
            layer_put_slice(self, rows, objects)
        except MemoryError:
            self._received_slices.pop()
            raise

    def beyond(self, actor: int, seq: int) -> Iterator[bytes]:
        """Iterate over the row keys of an actor's events after `seq`, newest first, including superseded events."""
        self._log_all_arrived(actor, seq)
        self._log_runs()
        return self._logged_beyond(self.log, actor, seq)

    def some_beyond(self, actor: int, seq: int, most: int) -> list[bytes]:
        """Return up to `most` of the keys of `beyond`, in any order, without logging the events of local batches.

        Of a large received batch with such an event, it returns all keys. A peer mostly lacks all of them or none, and
        logging a row costs several times as much as finding that the peer has it.
        """
        self._list_slices(actor, seq)
        self._log_arrived(actor, seq)
        if len(self.runs) > RUNS_SEARCHED:
            self._log_runs()
        found = self.latest_beyond(actor, seq, most)
        found += islice(self._logged_beyond(self.logged, actor, seq), most - len(found))
        if self._large:
            for batch in self._large_beyond(actor, seq):
                found += batch[: most - len(found)]
        for writer, first, keys in reversed(self.runs):
            if writer == actor:
                if first + len(keys) <= seq + 1 or len(found) == most:
                    break
                start = max(seq + 1 - first, 0)
                found += keys[start : start + most - len(found)]
        return found

    def _list_slices(self, actor: int, seq: int) -> None:
        """Make a large batch of each received slice that may have an event of an actor after `seq`."""
        for at in reversed(range(len(self._received_slices))):
            rows, last = self._received_slices[at]
            if last.get(actor, 0) > seq:
                keys, images = rows.columns()
                self._large.append((keys, [*images], [None] * len(keys)))
                del self._received_slices[at]

    def _large_beyond(self, actor: int, seq: int) -> list[list[bytes]]:
        """Return the keys of each large received batch that has an event of an actor after `seq`."""
        known = list(self._large_last)
        for _, images, _ in self._large[len(known) :]:
            known.append({})
            layer_last(images, known[-1])
        self._large_last = known  # only at the end: an interrupted vector is too low
        return [keys for (keys, _, _), last in zip(self._large, known, strict=False) if last.get(actor, 0) > seq]

    def _logged_beyond(self, logs: dict[int, dict[int, bytes]], actor: int, seq: int) -> Iterator[bytes]:
        log = logs.get(actor)
        if log is None:
            return
        if actor in self._ragged:
            log = logs[actor] = {number: log[number] for number in sorted(log)}
            self._ragged.discard(actor)  # only after the sort, which may raise MemoryError
        for number in reversed(log):
            if number <= seq:
                return
            yield log[number]

    def between(self, actor: int, after: int, until: int) -> dict[int, bytes]:
        """Return the row keys of an actor's events with after < seq <= until, by seq and in no particular order.

        It is meant for a short range. Unlike `beyond`, it spends nothing on the events of large batches outside it.
        """
        self._log_all_arrived(actor, after)
        if len(self.runs) > RUNS_SEARCHED:
            self._log_runs()
        found = self.logged_between(actor, after, until)
        for writer, first, keys in self.runs:
            if writer == actor and first <= until and first + len(keys) > after + 1:
                start = max(after + 1, first)
                found.update(enumerate(keys[start - first : until + 1 - first], start))
        return found

    def _log_all_arrived(self, actor: int, seq: int) -> None:
        """Like `_log_arrived`, for the large batches too."""
        self._list_slices(actor, seq)
        if self._large and self._large_beyond(actor, seq):
            self.arrived += self._large
            self._large_last, self._large = [], []
        self._log_arrived(actor, seq)

    def _log_arrived(self, actor: int, seq: int) -> None:
        """Add the events in `arrived` to the event log, unless none of them is one of `actor` after `seq`.

        A node that pushes its own writes thus spends little on the rows that it receives.
        """
        while self._received:
            keys, fields = records_rows(self._received[-1])
            self.arrived.append((keys, [*fields], [None] * len(keys)))
            self._received.pop()
        for _, images, _ in self.arrived[self._arrived_seen :]:
            layer_last(images, self._arrived_last)
        if self._arrived_last.get(actor, 0) <= seq:
            self._arrived_seen = len(self.arrived)
            return
        self._arrived_seen = 0
        while self.arrived:
            last = self.arrived[-1]
            layer_log(self, *last)
            if self.arrived and self.arrived[-1] is last:  # else a signal handler has re-entered this method
                del self.arrived[-1]
        self._arrived_last = {}

    def _log_runs(self) -> None:
        """Add the events in `runs` to the event log."""
        for run in self.runs:
            self._note(*run)
        self.runs.clear()

    def _note(self, actor: int, first: int, keys: Sequence[bytes]) -> None:
        log = self.log.setdefault(actor, {})
        if log and next(reversed(log)) > first:  # a later single write has already been logged directly
            self._ragged.add(actor)
        log.update(zip(range(first, first + len(keys)), keys, strict=True))

    def keys(self, start: bytes, stop: bytes | None) -> Iterable[bytes]:
        """Return the row keys with start <= key < stop, in order. Their rows are then in `loose`."""
        if (of_key := layer_keys(self, start, stop)) is not None:
            return of_key
        self.unpack_slices(start, stop)
        if self.records and self._packed and start < self._packed[1] and (stop is None or stop > self._packed[0]):
            self._unpack_range(start, stop)
        if stop is not None and len(self._fresh) - self._sorted > MANY:
            few = self._few_keys(start, stop)
            if few is not None:
                return few
        order = self._order
        if order is None or self._sorted < len(self._fresh):
            order = self._order = self._ordered()
        found: Iterable[bytes] = order.irange(start, stop, (True, False))
        return found

    def _unpack_range(self, start: bytes, stop: bytes | None) -> dict[bytes, bytes | None]:
        """Like `rows_for`, for a range. One that reaches beyond a single key unpacks all records."""
        name = start.partition(b"\0")[0]
        return self.rows_for(name + b"\0" + MAP) if stop is not None and stop <= name + b"\1" else self.rows

    def _few_keys(self, start: bytes, stop: bytes) -> list[bytes] | None:
        """Like `keys`, but without sorting every row. Return None if the range has many rows, or too many were scanned.

        A range that is scanned again and again, as `status()` does with system rows, must not stall the writers.
        """
        bounds = SYSTEM_ROWS if stop <= AFTER_SYSTEM else (start, stop)
        is_spent = len(self._ranges) > PASSES_MAX and self._searched > PASSES_MAX * len(self._fresh)
        if is_spent and bounds not in self._ranges:
            return None
        searched, found = self._ranges.get(bounds, (0, []))
        if len(found) <= FEW:
            count = len(self._fresh)
            found = found + self._search(searched, *bounds)
            self._ranges[bounds] = count, found
        return sorted({key for key in found if start <= key < stop}) if len(found) <= FEW else None

    def _search(self, first: int, start: bytes, stop: bytes) -> list[bytes]:
        """Return the keys of a range in `_fresh` from index `first` on, or more than `FEW` of them."""
        fresh = self._fresh
        zones = self._overlapping(first // ZONE, start, stop) if len(self._ranges) > PLAIN_RANGES else None
        if zones is None or 2 * ZONE * len(zones) > len(fresh) - first:
            self._searched += len(fresh) - first
            return keys_between(fresh, first, start, stop, FEW + 1)
        self._searched += ZONE * len(zones)
        found: list[bytes] = []
        for zone in zones:
            found += keys_between(fresh[max(zone * ZONE, first) : (zone + 1) * ZONE], 0, start, stop, FEW + 1)
            if len(found) > FEW:
                break
        return found

    def _overlapping(self, first: int, start: bytes, stop: bytes) -> list[int]:
        """Return the zones from number `first` on that may have keys of a range. In a load, few do."""
        bounds = self._zones
        bounds += keys_bounds(self._fresh, len(bounds) * ZONE, ZONE)
        full = range(first, len(bounds))
        self._searched += ZONE_COST * len(full)
        return [*(zone for zone in full if bounds[zone][0] < stop and bounds[zone][1] >= start), len(bounds)]

    def _ordered(self) -> SortedList[bytes]:
        """Merge the new keys into the sorted list of all row keys, and return it."""
        order, fresh = self._order, self._fresh[self._sorted :]
        # Invalidate the order first, so that it is rebuilt if KeyboardInterrupt leaves the merge half done.
        self._order, self._sorted = None, len(self._fresh)
        if order is None:
            order, fresh = SortedList(), list(self.loose)
        if len(fresh) > MANY:
            sorter = Sorter()
            sorter.add(fresh)
            sorter.sort()
            fresh = sorter.take(len(fresh))
        order.update(fresh)
        return order

    def seal(self, folded: int) -> None:
        """Set the result of `fold` for a frozen memtable, whose rows the checkpoint has hashed itself."""
        self._folded, self._is_sealed = folded, True

    def fold(self) -> int:
        """Return this memtable's change to the digest: its rows minus those they replace. Hashes only new changes."""
        if self._is_sealed:
            return self._folded
        rows, origin, folded = self.rows, self.origin, self._folded
        counted = [(key, origin.get(key)) for key in rows] if self.pending is None else list(self.pending.items())
        for at in range(0, len(counted), FOLD):  # in slices, so that other threads can run
            before = counted[at : at + FOLD]
            folded += rows_digest([(key, rows[key]) for key, _ in before]) - rows_digest(before)
        self.pending, self._folded = {}, folded  # only at the end: an interrupted fold must not be counted twice
        return folded
