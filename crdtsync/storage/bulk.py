"""Columnar bulk reads and writes on one bucket. They run under the store's lock, in slices that release the GIL."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, TypeVar

from crdtsync.clocks.hybrid import STAMP_LAST
from crdtsync.errors import BatchTooLarge, ClockExhausted, CounterOverflow
from crdtsync.kernels import (
    BY_ELEMENT,
    BY_GROWTH,
    BY_STEP,
    BY_VALUE,
    BulkRows,
    cells_gather,
    cells_step,
    cells_sum,
    images_of,
    latests_set,
    layer_find,
    presences_add,
    row_cell_value,
    singles_gather,
)
from crdtsync.rows.keys import after_object
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import rows_below
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.txn import Txn

SLICE = 4096  # rows per kernel call, during which the GIL is held: about 2 ms
ROW_BYTES = 16  # overhead of a row in a chunk (lengths, actor table entries), beyond its key and encoding
ROWS = 65536  # most rows to preallocate for; few more than this fit in a batch
SCAN_SLICE = 4096  # rows that a scan reads per acquisition of the lock: about 5 ms
PROBED_MAX = 16  # up to this many actors in a bucket, counter cells are read by point lookups instead of scans
KERNELS: dict[int, Callable[..., tuple[int, int, int]]] = {
    BY_GROWTH: cells_step,
    BY_STEP: cells_step,
    BY_ELEMENT: presences_add,
    BY_VALUE: latests_set,
}
T = TypeVar("T")
Layers = tuple[dict[bytes, bytes | None], ...]
Below = Callable[[bytes], bytes | None]
Buffers = tuple[Any, ...]
Slice = tuple[tuple[bytes, bytes], Any, bytes]  # key column, values, row key to resume after (b"" at the end)


def write_columns(
    txn: Txn, fast_path: int, code: bytes, names: Buffers, arguments: Buffers, bytes_max: int,
    known: Iterable[Row] | None = None,
) -> None:  # fmt: skip
    """Apply one operation of kind `fast_path` to each of `names`. See native/bulk.pxi for the column layout.

    A caller that has just read all rows of these keys passes them as `known`, which saves looking them up again.
    Raises BatchTooLarge, and CounterOverflow or ClockExhausted with the index of the failing key.
    """
    kernel = KERNELS[fast_path]
    layers, below = txn.layers() if known is None else (({}, dict(known)), None)  # the first stands for the memtable
    rows = txn.bulk = BulkRows(min(len(names[0]) - 1, ROWS))
    if fast_path == BY_VALUE:
        arguments = (*arguments, *txn.stamping(), STAMP_LAST)
    count, left = len(names[0]) - 1, bytes_max
    for first in range(0, count, SLICE):
        last = min(first + SLICE, count)
        stopped, events, size = kernel(rows, layers, below, code, txn.actor, txn.next, *names, first, last, *arguments)
        txn.next += events
        left -= size + ROW_BYTES * events
        if left < 0:
            raise BatchTooLarge.fitting(
                f"{count:,} rows take over {bytes_max:,} bytes; the first {last:,} of them are too many.",
                last * bytes_max / (bytes_max - left),
            )
        if stopped >= 0:
            raise _overflow_error(fast_path, stopped)
    txn.keys = rows.events


def _overflow_error(fast_path: int, number: int) -> CounterOverflow | ClockExhausted:
    if fast_path == BY_VALUE:
        return ClockExhausted(f"No stamp is left for the register of keys[{number}].")
    return CounterOverflow(f"The counter of keys[{number}] would pass 2^63 - 1 in this node's cell.")


def read_counters(bucket: Bucket, code: bytes, names: Buffers, first: int, last: int, out: Any) -> int:
    """Write counter values to `out`. Return the index of one that overflows 64 bits, or -1. Raises RowDamaged."""
    offsets, data = names
    if len(bucket.clock) <= PROBED_MAX:
        arguments = code, list(bucket.clock), offsets, data, first, last, out
        return _run_kernel(bucket, lambda layers, below: cells_sum(layers, below, *arguments))
    for number in range(first, last):
        prefix = data[offsets[number] : offsets[number + 1]].tobytes() + b"\0" + code
        value = sum(row_cell_value(image) for _, image in rows_below(bucket, prefix))
        if not -(2**63) <= value < 2**63:
            return number
        out[number] = value
    return -1


def read_images(bucket: Bucket, code: bytes, names: Buffers, first: int, last: int) -> list[bytes | None]:
    """Return the encoded rows of single-row objects. Raises RowDamaged."""
    offsets, data = names
    is_plain = isinstance(bucket, Bucket)  # and no view that hides expired keys
    possible = bucket.objects.possible_names(bucket, offsets, data, first, last) if is_plain else None
    if possible is None:
        return _run_kernel(bucket, lambda layers, below: images_of(layers, below, code, offsets, data, first, last))
    images: list[bytes | None] = [None] * (last - first)
    rowkeys = [bytes(data[offsets[number] : offsets[number + 1]]) + b"\0" + code for number in possible]
    for number, image in zip(possible, layer_find(bucket, rowkeys), strict=True):
        images[number - first] = image
    return images


def _run_kernel(bucket: Bucket, kernel: Callable[[Layers, Below | None], T]) -> T:
    """Run a kernel over the in-memory rows. If it missed any, fetch them from the table at once and run it again."""
    layers, below = bucket.layers()
    if below is None:
        return kernel(layers, None)
    missing: list[bytes] = []
    found = kernel(layers, missing.append)  # `append` returns None, so a missed row counts as absent for now
    fetched = bucket.fetch(missing) if missing else {}
    if not any(fetched.values()):
        return found
    return kernel((fetched if len(fetched) == len(missing) else dict.fromkeys(missing) | fetched, *layers), below)


def scan_counters(bucket: Bucket, prefix: bytes, after: bytes, code: bytes, most: int) -> Slice:
    """Return up to `most` counters after the row key `after`, with their int64 values, all read from one state.

    Raises RowDamaged, and CounterOverflow if a value does not fit in 64 bits.
    """
    limit = min(most, SCAN_SLICE) + 1
    rows: list[Row] = []
    start = after + b"\0" if after else b""
    while True:
        some, next_start = bucket.scan_page(prefix, start, limit)
        rows += some
        at_end = next_start is None
        offsets, data, values, used, bad = cells_gather(rows, code, most, at_end)
        if bad >= 0:
            name = rows[used][0][: rows[used][0].index(0)].decode()
            raise CounterOverflow(
                f"The value of the counter {name!r} does not fit in 64 bits.", hint="Read it by its handle."
            )
        if at_end and used == len(rows):
            return (offsets, data), values, b""
        if used == len(rows):  # the last object has another type and may be large, so skip the rest of it
            return (offsets, data), values, after_object(rows[-1][0][: rows[-1][0].index(0) + 2])
        if used:
            return (offsets, data), values, rows[used - 1][0]
        start, limit = rows[-1][0] + b"\0", 4 * limit  # one counter has more cells than `limit`


def scan_singles(bucket: Bucket, prefix: bytes, after: bytes, code: bytes, most: int) -> Slice:
    """Return up to `most` single-row objects with their encoded rows, all read from one state. Raises RowDamaged."""
    rows, next_start = bucket.scan_page(prefix, after + b"\0" if after else b"", min(most, SCAN_SLICE) + 1)
    offsets, data, images, used = singles_gather(rows, code, most)
    return (offsets, data), images, b"" if used == len(rows) and next_start is None else rows[used - 1][0]
