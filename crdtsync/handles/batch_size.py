"""Works out how many records fit into one batch, for the error that says so."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate

from crdtsync.handles.base import Operation
from crdtsync.handles.batches import OPERATION_BYTES

SHARE = 0.9  # of the limit that the advice uses, since the sizes are estimates


def size_of(operations: Sequence[Operation]) -> int:
    """Return the most bytes that these field assignments take, as rows or in a request."""
    return sum(
        OPERATION_BYTES + len(place.prefix) + (len(argument) if type(argument) is bytes else 0)
        for _, place, argument in operations
    )


def fitting(sizes: Sequence[int], bytes_max: int) -> int:
    """Return a number n, at least 1, such that any n consecutive sizes fit into `bytes_max`."""
    sums = [0, *accumulate(sizes)]

    def is_too_many(count: int) -> bool:
        return any(end - start > SHARE * bytes_max for start, end in zip(sums, sums[count:], strict=False))

    return max(1, bisect_left(range(1, len(sizes)), True, key=is_too_many))
