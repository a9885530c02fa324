"""G-Counter: a sum that only grows, with one cell per actor that has incremented it.

Each cell holds up to 2^63 - 1. Steps are non-negative integers: any type with ``__index__`` except bool. There is no
reset, but deleting the object or its field subtracts the increments that the deleting node has seen.
"""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.datatypes.typeinfo import TypeInfo
from crdtsync.errors import CounterOverflow
from crdtsync.kernels import BY_GROWTH, RowWrite, row_cell_value
from crdtsync.rows.keys import Place
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import GROWTH, Txn, Verb, slices_below

NAME = "gcounter"
CODE = b"g"


def overflow(place: Place) -> CounterOverflow:
    """Return the error for a cell that would overflow."""
    return CounterOverflow(f"The counter {place.name!r} would pass 2^63 - 1 in this node's cell.")


increment = RowWrite(BY_GROWTH, overflow)  # adds a step to this actor's cell; a pncounter's may be negative


def add_and_get(txn: Txn, place: Place, step: int) -> int:
    """Add a step and return the counter's new value. Raises CounterOverflow."""
    total = step
    for rows in slices_below(txn, place.prefix):  # first, so that the write finds its cell already read
        total += value(rows, 0)
    increment(txn, place, step)
    return total


def value(rows: Sequence[Row], skip: int) -> int:
    """Return the sum of the cells."""
    return sum([row_cell_value(image) for _, image in rows])


VERBS = (
    INCREMENT := Verb("gcounter.increment", increment, GROWTH, fast_path=BY_GROWTH),
    ADD_AND_GET := Verb("gcounter.add_and_get", add_and_get, GROWTH, returns=True),
)
TYPE = TypeInfo(NAME, CODE, VERBS, value, value)
