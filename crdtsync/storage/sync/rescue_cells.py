"""Counter cells in rescue files. Folds move amounts between cells, and must not be mistaken for writes.

Actors are local indexes. docs/design/retirement.md describes folds.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Sequence

from crdtsync.clocks.vector import Clock
from crdtsync.kernels import CELL, row_cell, row_cell_value, row_context, row_kind, row_repair
from crdtsync.rows.images import decode, encode
from crdtsync.rows.packed import Row

NO_BASE = (0, 0, 0)


def with_base(image: bytes, base: tuple[int, int, int]) -> bytes:
    """Return a cell with another (base_seq, base_p, base_n)."""
    row = decode(image)
    return encode(row._replace(cell=row.cell._replace(base_seq=base[0], base_p=base[1], base_n=base[2])))


def as_removed(image: bytes) -> bytes:
    """Return a cell of which nothing counts any more, so that a join with it leaves only later increments."""
    return with_base(image, row_cell(image)[2:5])


def without_folds(rows: Iterable[Row], covered: Clock, markers: Container[int], retired: Clock) -> Iterator[Row]:
    """Yield the rows that have a write beyond `covered`, without what the markers' events beyond it did to them."""
    for key, image in rows:
        beyond = {actor for actor, seq in row_context(image) if seq > covered.get(actor, 0)}
        writers = {actor for actor in beyond if actor not in markers}
        if writers and writers != beyond and row_kind(image) == CELL:
            owner, _, _, _, _, base_seq, _, _ = row_cell(image)
            # No reset has followed the fold, and the cluster has the folded events. Otherwise the carry is all that is
            # left of them.
            if writers == {owner} and base_seq <= retired.get(owner, 0) <= covered.get(owner, 0):
                image = with_base(image, NO_BASE)
        if writers:
            yield key, image


def forked_amount(image: bytes, theirs: bytes | None, shared: int) -> int:
    """Return what a cell is known to add to its counter, if a clone has written its owner's events after `shared` too.

    If both have changed one cell, it is unknown how much of its sums is from before the fork.
    """
    _, start, _, up, down, *_ = row_cell(image)
    if theirs is None or row_cell(theirs)[1] != start:
        return row_cell_value(image) if start > shared else 0
    return max(up - row_cell(theirs)[3], 0) - max(down - row_cell(theirs)[4], 0)


def rescued_amount(image: bytes, theirs: bytes | None, markers: Container[int], ids: Sequence[int]) -> int:
    """Return by how much a rescued cell changes its counter, given the cluster's version of that cell."""
    if theirs is None:
        return row_cell_value(image)
    seen = dict(row_context(image))
    if any(actor in markers and seq > seen.get(actor, 0) for actor, seq in row_context(theirs)):
        theirs = as_removed(theirs)  # RULE: a rescued reset must not remove a carry that it has not seen
    return row_cell_value(row_repair(theirs, image, ids)) - row_cell_value(theirs)
