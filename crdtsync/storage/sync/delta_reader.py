"""Reads for peers: deltas against a version vector, and snapshot chunks in key order."""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from contextlib import closing

from crdtsync.clocks.vector import Clock
from crdtsync.errors import Overloaded
from crdtsync.kernels import Entries, rows_newer
from crdtsync.rows.packed import NO_ROWS, Delta, PackedRows, Row
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.catalog import Catalog, refuse_damaged
from crdtsync.storage.core import Core
from crdtsync.storage.sync import hand_backs
from crdtsync.storage.sync.packing import Packer
from crdtsync.storage.sync.rescue_file import MARK
from crdtsync.storage.sync.snapshot_reader import counter_end, read_chunk
from crdtsync.storage.util.timeslice import Sliced, run_to_end
from crdtsync.storage.view import View

LOCKED_SLICES = 8  # a delta of up to this many slices is read under the lock, without a view: pushes are small
MEMTABLE_GAIN = 8  # so is one of this many times as many rows from the memtables, which take about as long
FEW_EVENTS = 64  # a delta of up to this many events is also packed under the lock
FILTERED_CHUNKS = 16  # snapshot chunks that `scan_changes` examines for one page


class SortedDelta:
    """The rows of a delta in key order, from which pages of any size can be cut."""

    def __init__(self, rows: Entries, target: Clock, packer: Packer) -> None:
        self._rows, self._packer = rows, packer
        self.target, self.bytes = target, rows.used

    def page(self, after: bytes, part_bytes: int) -> tuple[PackedRows, bytes]:
        """Return the rows after the key `after`, and where any replica can resume (b"" at the end)."""
        rows = self._rows
        start = rows.after(after)
        end = rows.reach(start, len(rows), part_bytes)
        if end == len(rows):
            return self._packer.pack(rows, start), b""
        last = rows.pair(end - 1)
        resume = counter_end(last) or last[0]
        end = rows.after(resume)
        return self._packer.pack(rows, start, end), resume if end < len(rows) else b""


class DeltaReader:
    """Every read raises RowDamaged while the bucket has quarantined rows: an incomplete state is never served."""

    def __init__(self, core: Core, catalog: Catalog, packer: Packer) -> None:
        self._core, self._catalog, self._packer = core, catalog, packer
        self.large_reads = 0  # deltas of more than LOCKED_SLICES, for replicas that have a part of the bucket

    def read(self, bucket: str, clock: Clock, part_bytes: int, bytes_max: int) -> Delta | None:
        """Return the rows with a maximal event beyond `clock`, and the version vectors of the same state.

        Return None if the rows exceed `bytes_max`. The lock is held only to read a few rows or to open a view.
        """
        core = self._core
        core.wal.check_usable()
        with core.lock, core.errors:  # a push is small, and time slices would cost more than reading it
            held = core.named.get(bucket)
            if held is not None and not held.damaged:
                rows = self._small_delta(held, clock, bytes_max, FEW_EVENTS)
                if rows and not held.damaged and rows.used < min(part_bytes, bytes_max):
                    rows.sort()
                    return Delta(list(self._packer.chunks(rows)), *self._versions(held))
        return run_to_end(self.read_sliced(bucket, clock, part_bytes, bytes_max, may_estimate=False))

    def read_sliced(
        self, bucket: str, clock: Clock, part_bytes: int, bytes_max: int, may_estimate: bool = True
    ) -> Sliced[Delta | None]:
        """Like `read`, as a generator that yields between time slices. A small delta takes a single slice.

        It reads the state as of the first slice. Exhaust or close it: until then it holds a snapshot of the table.
        With `may_estimate`, it returns None at once for much of a large bucket if a sample shows that to be too much.
        """
        core, catalog = self._core, self._catalog
        core.wal.check_usable()
        with core.errors:
            with core.lock:
                held = core.named.get(bucket)
                if held is None:
                    return Delta([], {}, {}, 0, {})
                refuse_damaged(held)
                most = LOCKED_SLICES * core.slice_rows
                few = self._small_delta(held, clock, bytes_max, most, (MEMTABLE_GAIN - 1) * most)
                refuse_damaged(held)
                view = View(held, core.table.snapshot()) if few is None else None
                versions = self._versions(held)
                known = {} if view is None else core.actors.to_indexes(catalog.expand(bucket, clock))
                has_part = bool(known if few is None else clock)
                self.large_reads += has_part and (few is None or len(few) > most)
            if view is None:
                rows = few if few is not None and few.used <= bytes_max else None
            else:
                with closing(view):
                    # The table reuses no page while the view is open, so a read that is thrown away costs much disk.
                    if may_estimate and view.estimate_if_many(known) > bytes_max:
                        return None
                    rows = yield from _collect_up_to(view.rows_beyond(known), bytes_max)
            refuse_damaged(held)
            if rows is None:
                return None
            rows.sort()
            chunks: list[PackedRows] = []
            for chunk in self._packer.chunks(rows, part_bytes):
                chunks.append(chunk)
                if len(chunks) > 1:
                    yield
            return Delta(chunks, *versions)

    def keys_written(self, bucket: str, after: Clock) -> list[str]:
        """Return the sorted keys with an event of the actors in `after` beyond their entry there. Raises RowDamaged."""
        core = self._core
        with core.lock, core.errors:
            held = core.named.get(bucket)
            if held is None or not after:
                return []
            known = held.clock | {core.actors.index[actor]: seq for actor, seq in after.items()}
            names = {key.partition(b"\0")[0] for key, _ in held.rows_beyond(known)}
        return sorted(name.decode() for name in names if name and not name.startswith((MARK, hand_backs.PREFIX)))

    def _versions(self, held: Bucket) -> tuple[Clock, Clock, int, Clock]:
        """Return the fields of a Delta that follow its rows. The caller holds the lock."""
        catalog, name = self._catalog, held.name
        return catalog.clock(name), catalog.floor(name), held.stamp_floor, catalog.synced_clock(name)

    def _small_delta(self, held: Bucket, clock: Clock, bytes_max: int, most: int, more: int = 0) -> Entries | None:
        """Call `Bucket.small_delta`, without looking at retired actors if `clock` implies all of them."""
        among: dict[int, int] = {}
        if held.retired.rows:
            retired = self._catalog.retired(held.name)
            if retired.heads and retired.heads <= clock.keys():
                among = self._catalog.listed(held)
            clock = retired.expand(clock, among.values() if among else None)
        return held.small_delta(self._core.actors.to_indexes(clock), most, bytes_max, among, more)

    def read_sorted(self, bucket: str, clock: Clock, bytes_max: int) -> Sliced[SortedDelta | None]:
        """Like `read_sliced`, but leave the rows unpacked. The state that they are from may not be durable yet."""
        core = self._core
        core.wal.check_usable()
        with core.errors:
            with core.lock:
                held = core.named.get(bucket)
                if held is None:
                    return None
                refuse_damaged(held)
                known = core.actors.to_indexes(self._catalog.expand(bucket, clock))
                view, target = View(held, core.table.snapshot()), self._catalog.clock(bucket)
            with closing(view):
                rows = yield from _collect_up_to(view.rows_beyond(known), bytes_max)
            refuse_damaged(held)
            if rows is None:
                return None
            rows.sort()
            return SortedDelta(rows, target, self._packer)

    def stream(self, bucket: str, clock: Clock, part_bytes: int) -> tuple[Clock, Generator[PackedRows, None, None]]:
        """Return the version vector of a durable state, and a lazy generator of its delta against `clock`.

        Exhaust or close the generator: until then its snapshot keeps the table from reusing as many pages as are
        written meanwhile. It raises Overloaded if the table had to grow, which closes that snapshot.
        """
        core = self._core
        core.wal.check_usable()
        with core.errors:
            with core.lock:
                held, record = core.named[bucket], core.wal.last_record
                refuse_damaged(held)
                view, target = View(held, core.table.snapshot()), self._catalog.clock(bucket)
                chunks = self._stream(view, core.actors.to_indexes(self._catalog.expand(bucket, clock)), part_bytes)
                next(chunks)  # start the generator, so that closing it closes the view
                core.readers.views.add(view)
            core.wal.wait_durable(record)  # after a power cut, a peer would have rows of events that we lost
        return target, chunks

    def _stream(self, view: View, clock: Clock, part_bytes: int) -> Generator[PackedRows, None, None]:
        with closing(view):
            yield NO_ROWS
            slices = self._while_open(view, view.rows_beyond(clock))
            while True:
                rows = Entries()
                for found in slices:
                    rows.add(found)
                    if rows.used >= part_bytes:
                        break
                if not rows:
                    return
                rows.sort()
                yield from self._packer.chunks(rows, part_bytes)

    def _while_open(self, view: View, slices: Iterator[list[Row]]) -> Iterator[list[Row]]:
        while True:
            with self._core.lock:  # a checkpoint closes the view under this lock
                if view.closed:
                    raise Overloaded("The row table had to grow while changes were read from it.")
                rows = next(slices, None)
            if rows is None:
                return
            yield rows

    def scan(self, bucket: str, after: bytes, part_bytes: int, packed: bool = False) -> tuple[PackedRows, bytes]:
        """Return a snapshot chunk of durable rows after the key `after`, and where to resume (b"" at the end).

        A chunk never ends between the cells of one counter, whose order differs between replicas. Any replica can
        therefore continue the scan. With `packed`, the chunk may have packed records.
        """
        core = self._core
        core.wal.check_usable()
        with core.lock, core.errors:
            held = core.named.get(bucket)
            if held is None:
                return NO_ROWS, b""
            refuse_damaged(held)
        with core.errors:
            rows, resume = read_chunk(core, held, after, part_bytes, packed)
            chunk = self._packer.pack_listing(rows) if packed else self._packer.pack(rows)
            record = core.wal.last_record
        core.wal.wait_durable(record)  # after a power cut, a peer would have rows of events that we lost
        return chunk, resume

    def scan_changes(self, bucket: str, clock: Clock, after: bytes, part_bytes: int) -> tuple[PackedRows, bytes]:
        """Like `scan`, for only the rows beyond `clock`. A page may be empty, and may not be durable yet."""
        core = self._core
        core.wal.check_usable()
        with core.lock, core.errors:
            held = core.named.get(bucket)
            if held is None:
                return NO_ROWS, b""
            refuse_damaged(held)
            known = core.actors.to_indexes(self._catalog.expand(bucket, clock))
        found = Entries()
        with core.errors:
            for _ in range(FILTERED_CHUNKS):
                rows, after = read_chunk(core, held, after, part_bytes)
                found.add(rows_newer(list(rows.pairs()), known))
                if not after or 2 * found.used >= part_bytes:
                    break
            return self._packer.pack(found), after


def _collect_up_to(slices: Iterable[list[Row]], bytes_max: int) -> Sliced[Entries | None]:
    """Collect all slices, yielding after each. Return None once they exceed `bytes_max`."""
    found = Entries()
    for rows in slices:
        found.add(rows)
        if found.used > bytes_max:
            return None
        yield
    return found
