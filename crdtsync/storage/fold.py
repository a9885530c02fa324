"""Folding: merges the counter cells of retired actors into one cell per counter, by events of their marker.

A counter here is any set of cells whose row keys differ only in the actor, so each account of a bounded counter is one.
The fold reads the event log of each newly retired actor, the latest first. Where it meets that actor's live cell, the
*target*, it resets the counter's other retired cells and adds their amounts to the target's carry.
docs/design/retirement.md explains why that is exact, and when it may start.

RULE: a counter keeps each run's own total up to `cells_kept`, because only those totals decide a late change.
RULE: the actors of a marker that was sealed but not finished are never folded again. Its fold may still arrive.
RULE: only stable events are listed, and a cell with a later event is not folded. A later reset has thus seen them all.
RULE: only the authoring incarnation folds, and it stops when it sees another marker, so two folds never overlap.
RULE: a fold is on disk before it is sent.
RULE: the target is the cell that was retired last, so no row's context grows with each retirement.
RULE: a deletion in steps ends no step within a counter that fits into one, because a reset must cover all cells.

A fold also visits the actors of superseded markers that were never sealed, or that did not know of each other.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from itertools import islice

from crdtsync.clocks.vector import Clock
from crdtsync.kernels import CELL, LOG_KEY, cell_reset, row_cell, row_cell_value
from crdtsync.rows.images import cell_carry
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import rows_below
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.catalog import Catalog
from crdtsync.storage.core import Core
from crdtsync.storage.retired import Rows, walk
from crdtsync.storage.retirements import SEALED, Retirements
from crdtsync.storage.table.encoding import KEY_MAX, ROWS, decode_log, rowkey_of
from crdtsync.storage.table.encoding import LOG as EVENT_LOG

ACTOR_BYTES = 4  # a cell's row key ends with its owner's index
# Work is counted in event log entries, which take about two microseconds each.
STEP_WORK = 1000  # per step, for which the store's lock is held
SEEK_WORK, CELL_WORK, WRITE_WORK = 10, 5, 50
LOG_PAGE = 500  # event log entries per read
CELL_PAGE = 128  # cells per atomic write, and
CELL_PAGE_BYTES = 256 * 1024  # the size of their keys
Work = Generator[int, None, None]  # yields the work done, wherever the lock may be released


class Folder:
    """Runs the folds of this incarnation's markers."""

    def __init__(self, core: Core, catalog: Catalog, retirements: Retirements) -> None:
        self._core, self._catalog, self._retirements = core, catalog, retirements
        self._running: dict[str, Fold] = {}

    def step(self, bucket: str, marker: int) -> int:
        """Fold for about two milliseconds, and return the number of cells removed. The last step finishes the marker.

        RULE: the caller has seen the marker's seal become stable. Does nothing unless this incarnation wrote the
        marker, and it is the only one that is not retired. Raises DiskFull, JournalFailed, RowDamaged.
        """
        core, retirements = self._core, self._retirements
        core.wal.check_usable()
        with core.lock:
            fold = self._running.pop(bucket, None)  # after an error, the next step starts again
            if retirements.authored(bucket) != marker or retirements.markers(bucket) != [marker]:
                return 0
            if fold is None or fold.marker != marker:
                if retirements.sealed(bucket, marker) != SEALED:
                    return 0
                fold = Fold(core, retirements, core.named[bucket], marker, self._catalog.retired(bucket).implied)
            before, spent = fold.removed, 0
            for work in fold.work:
                spent += work
                if spent >= STEP_WORK:
                    self._running[bucket] = fold
                    break
            else:
                retirements.seal(bucket, marker)
            return fold.removed - before


class Fold:
    """One marker's pass over a bucket. Rows are read again after every pause, because writers run meanwhile."""

    def __init__(self, core: Core, retirements: Retirements, bucket: Bucket, marker: int, retired: Clock) -> None:
        """`retired` has the entries that the marker implies, by actor id."""
        self._core, self._retirements, self._bucket, self._retired = core, retirements, bucket, retired
        self._contested: set[int] = set()  # actors whose cells another marker may have folded
        self.marker, self.removed = marker, 0
        self.work = self._run()

    def _run(self) -> Work:
        rows, name = self._bucket.retired.rows, self._bucket.name
        unfinished = []
        for marker in [marker for marker in rows if marker != self.marker]:
            if self._retirements.sealed(name, marker) == SEALED:
                unfinished.append(marker)
            yield CELL_WORK
        self._contested = {actor for marker in walk(unfinished, rows) for actor in rows[marker]}
        # RULE: the latest retired cell is the target. An earlier target is then reset and collected, so no row's
        # context grows by a marker per retirement.
        for actor in dict.fromkeys(reversed(self._unfolded())):
            index = self._core.actors.index[actor]
            tail = index.to_bytes(ACTOR_BYTES, "big")
            for keys in self._logged(index):
                yield SEEK_WORK + len(keys)
                for key in dict.fromkeys(key for key in keys if key.endswith(tail)):
                    yield from self._fold_into(key)

    def _unfolded(self) -> list[int]:
        """Return the actors of this marker and of the superseded ones that did not finish, the earliest first.

        Markers that did not know of each other count as unfinished, since each may have left a target of its own.
        Two such folds both finish only if the servers were rolled back between them.
        """
        rows, name = self._bucket.retired.rows, self._bucket.name
        unfinished, todo = set[int](), [self.marker]
        while todo:
            unfinished.add(marker := todo.pop())
            inner = [actor for actor in rows[marker] if actor in rows]
            again = _concurrent(inner, rows).union(one for one in inner if not self._retirements.finished(name, one))
            todo += sorted(again - unfinished)
        markers = walk([self.marker], rows, only=unfinished)
        return [actor for marker in markers for actor in rows[marker] if actor not in rows]

    def _logged(self, actor: int) -> Iterator[list[bytes]]:
        """Yield the row keys of an actor's events in pages. The memtables come first: entries move to the table."""
        bucket = self._bucket
        keys = [key for layer in filter(None, (bucket.active, bucket.frozen)) for key in layer.beyond(actor, 0)]
        for at in range(0, len(keys), LOG_PAGE):
            yield keys[at : at + LOG_PAGE]
        start, stop = LOG_KEY.pack(bucket.number, actor, 0), LOG_KEY.pack(bucket.number, actor + 1, 0)
        while bucket.table_dirty:
            snapshot = self._core.reader()
            pairs = list(islice(snapshot.range(EVENT_LOG, start, stop), LOG_PAGE))
            rows = filter(None, (decode_log(*pair) for pair in pairs))  # a corrupt entry only costs a fold
            found = (rowkey_of(row, b"" if len(row) < KEY_MAX else snapshot.get(ROWS, row) or b"") for row in rows)
            yield list(filter(None, found))
            if len(pairs) < LOG_PAGE:
                return
            start = pairs[-1][0] + b"\0"

    def _is_foldable(self, image: bytes) -> bool:
        """RULE: a cell with an event beyond the listed ones stays, because a concurrent reset may not have seen it."""
        if image[0] != CELL:
            return False
        owner, _, seq, _, _, base_seq, _, _ = row_cell(image)
        actor = self._core.actors.ids[owner]
        return base_seq < seq <= self._retired.get(actor, 0) and actor not in self._contested

    def _is_crowded(self, key: bytes) -> bool:
        """Return whether the counter of a cell has more foldable cells than it may keep."""
        rows = rows_below(self._bucket, key[:-ACTOR_BYTES])
        cells = (other for other, image in rows if len(other) == len(key) and self._is_foldable(image))
        return any(islice(cells, self._core.config.cells_kept, None))

    def _fold_into(self, key: bytes) -> Work:
        """Fold a counter into the cell `key`. Each page of cells is atomic, and leaves the counter's value as it is."""
        prefix, limit = key[:-ACTOR_BYTES], max(min(CELL_PAGE, CELL_PAGE_BYTES // len(key)), 2)
        start: bytes | None = b""
        while start is not None:
            target = self._bucket.get(key)
            if target is None or not self._is_foldable(target):
                yield CELL_WORK
                return
            if not start and not self._is_crowded(key):
                yield SEEK_WORK + self._core.config.cells_kept
                return
            rows, start = self._bucket.scan_page(prefix, start, limit)
            cells = [row for row in rows if len(row[0]) == len(key) and row[0] != key and self._is_foldable(row[1])]
            if cells and not self._move(cells, (key, target)):
                start = None
            yield SEEK_WORK + CELL_WORK * len(rows) + (WRITE_WORK if cells else 0)

    def _move(self, cells: list[Row], target: Row) -> bool:
        """Reset `cells` and add their amounts to the target. Return False, changing nothing, if they do not fit."""
        actor = self._core.actors.index[self.marker]
        first, amounts = self._bucket.clock[actor] + 1, [row_cell_value(image) for _, image in cells]
        up, down = sum(amount for amount in amounts if amount > 0), -sum(amount for amount in amounts if amount < 0)
        try:
            rows = [(target[0], cell_carry(target[1], actor, first, up, down))]
        except OverflowError:
            self._core.counters["folds_overflowed"] += 1
            return False
        rows += [(key, cell_reset(image, actor, seq)) for seq, (key, image) in enumerate(cells, first + 1)]
        self._retirements.write(self._bucket.name, self.marker, rows)
        self.removed += len(cells)
        return True


def _concurrent(markers: list[int], rows: Rows) -> set[int]:
    """Return the markers that some of `markers` are or imply, but not all."""
    if len(markers) < 2:
        return set()
    histories = [set(walk([marker], rows)) for marker in markers]
    return set.union(*histories) - set.intersection(*histories)
