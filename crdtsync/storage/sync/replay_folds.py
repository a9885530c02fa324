"""Judges a late reset: one that an edge node made without knowing that the counter's cells were being folded.

A fold moves amounts between the cells of retired actors. A reset that has seen all those amounts is exact before or
after it. Any other would miss the amounts that moved away, or remove unseen ones that moved in. Actors are indexes.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from crdtsync.clocks.vector import Clock, covers
from crdtsync.kernels import CELL, row_cell, row_context, row_dead, row_kind, row_repair
from crdtsync.rows.txn import rows_below
from crdtsync.storage.actors import Actors
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.retired import add_entries, walk

OWNER_BYTES = 4  # at the end of a cell's key


class Verdict(NamedTuple):
    """What a replay does with the late resets of one counter."""

    exact: bool
    withheld: frozenset[bytes] = frozenset()  # cells whose reset is left out, because it would drop an unseen carry


class LateResets:
    """Compares an edge node's old bucket with the fresh copy. The caller holds the store's lock."""

    def __init__(self, actors: Actors, old: Bucket, fresh: Bucket, cells_kept: int) -> None:
        self._actors, self._old, self._fresh, self._cells_kept = actors, old, fresh, cells_kept
        rows = fresh.retired.rows
        self._markers = {actors.index[marker] for marker in rows if marker in actors.index}
        self.retired = self._listed_by(rows)
        self.has_new_marker = not self._markers <= old.clock.keys()
        self._seen_all: dict[int, bool] = {}

    def judge(self, counter: bytes) -> Verdict:
        """Judge the resets of the counter whose cells have this key prefix."""
        mine, theirs = self._retired_cells(self._old, counter), self._retired_cells(self._fresh, counter)
        live = {key: image for key, image in theirs.items() if not row_dead(image)}
        folds = {key: markers for key, image in live.items() if (markers := self._unseen_folds(image))}
        if folds:
            seen = all(self._has_listed(marker) for markers in folds.values() for marker in markers)
            if not seen or not all(map(self._is_cleared, mine.values())):
                # RULE: only a reset that predates the marker is withheld. Servers have refused it since before the
                # fold, so none can have applied it.
                unknown = (key for key, markers in folds.items() if not markers <= self._old.clock.keys())
                return Verdict(False, frozenset(unknown))
        joined = (row_repair(mine.get(key), image, self._actors.ids) for key, image in live.items())
        may_fold = len(live) > self._cells_kept  # before the reset reaches the server
        return Verdict(not may_fold or all(map(self._is_cleared, joined)))

    def _retired_cells(self, bucket: Bucket, counter: bytes) -> dict[bytes, bytes]:
        cells = (row for row in rows_below(bucket, counter) if len(row[0]) == len(counter) + OWNER_BYTES)
        return {key: image for key, image in cells if _is_retired(image, self.retired)}

    def _unseen_folds(self, image: bytes) -> set[int]:
        return {a for a, seq in row_context(image) if a in self._markers and seq > self._old.clock.get(a, 0)}

    def _is_cleared(self, image: bytes) -> bool:
        """Return whether nothing is left of a cell's retired events."""
        owner, _, seq, _, _, base_seq, _, _ = row_cell(image)
        return base_seq >= min(seq, self.retired[owner])

    def _has_listed(self, marker: int) -> bool:
        """Return whether the old bucket has all writes that a marker retires."""
        if marker not in self._seen_all:
            listed = self._listed_by([self._actors.ids[marker]])
            writes = {actor: seq for actor, seq in listed.items() if actor not in self._markers}
            self._seen_all[marker] = covers(self._old.clock, writes)
        return self._seen_all[marker]

    def _listed_by(self, markers: Iterable[int]) -> Clock:
        rows, listed = self._fresh.retired.rows, Clock()
        add_entries(listed, walk(markers, rows), rows)
        return self._actors.to_indexes(listed)


def _is_retired(image: bytes, retired: Clock) -> bool:
    owner, start, *_ = row_cell(image)
    return start <= retired.get(owner, 0)


def is_late_reset(image: bytes, known: Clock, retired: Clock) -> bool:
    """Return whether a row is a retired actor's cell with a reset that `known` does not cover."""
    if row_kind(image) != CELL or not _is_retired(image, retired):
        return False
    owner, _, _, _, _, base_seq, _, _ = row_cell(image)
    by_others = any(actor != owner and seq > known.get(actor, 0) for actor, seq in row_context(image))
    return base_seq > known.get(owner, 0) or (base_seq > 0 and by_others)
