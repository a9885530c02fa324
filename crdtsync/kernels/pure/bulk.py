"""Kernels of bulk calls: they turn columns of keys and arguments into rows, and rows into columns of values.

A column of texts has Arrow's layout: `offsets`, n + 1 native int64, and `data`, the UTF-8 of all texts. Text i is
data[offsets[i]:offsets[i + 1]]. A column of payloads or elements is the same with canonical encodings. Columns are
buffers that were either validated by `texts_check` or built here.

`layers` are dicts from row key to encoded row (None: known to be absent), searched in order. A row that is in none of
them is requested from the callback `below`, or is absent if `below` is None. Reading kernels call `below(rowkey)` for
each row. Writing kernels call it once, with a list of row keys.

Writing kernels record in BulkRows what a transaction's `get` and `put` would (crdtsync.storage.txn): one event for each
text in range(first, last), in order. They return the index of the text at which they stopped (-1 if none; otherwise the
transaction must be dropped), the number of events, and the bytes of row keys and rows written.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import msgspec

from crdtsync.kernels.pure.operations import cell_add, latest_set, presence_add
from crdtsync.kernels.pure.packed_records import records_size
from crdtsync.kernels.pure.rows import row_cell_value, row_dead, row_latest

Rows = dict[bytes, bytes | None]
Layers = tuple[Rows, ...]
Below = Callable[[bytes], bytes | None] | None
BelowMany = Callable[[list[bytes]], list[bytes | None]] | None
Done = tuple[int, int, int]
INT_MAX = 2**63 - 1
pack = msgspec.msgpack.Encoder().encode


# ---- columns


def texts_pack(texts: list[Any], most: int) -> tuple[bytes, bytes, int]:
    """Pack strings into a column. Returns (offsets, data, index of the first invalid entry or -1).

    A valid entry is a str of 1 to `most` bytes of UTF-8 without NUL.
    """
    data, ends = bytearray(), [0]
    for number, text in enumerate(texts):
        packed = _encoded(text, most)
        if not packed:
            return b"", b"", number
        data += packed
        ends.append(len(data))
    return _int64(ends), bytes(data), -1


def _encoded(text: Any, most: int) -> bytes:
    """Return the UTF-8 of a valid text, or b"" for an invalid one."""
    if type(text) is not str:
        return b""
    try:
        packed = text.encode()
    except UnicodeEncodeError:
        return b""
    return b"" if len(packed) > most or 0 in packed else packed


def texts_check(offsets: Any, data: Any, most: int) -> int:
    """Return the index of the first text outside `data` or not 1 to `most` bytes of UTF-8 without NUL, or -1."""
    ends, size = _integers(offsets), len(memoryview(data).cast("B"))
    if not ends:
        raise ValueError("a column needs at least one offset")
    if not 0 <= ends[0] <= size:
        return 0
    for number in range(len(ends) - 1):
        start, end = ends[number], ends[number + 1]
        if not (start < end <= size and end - start <= most and _is_text(data[start:end])):
            return number
    return -1


def payloads_pack(values: list[Any], most: int) -> tuple[bytes, bytes, int]:
    """Encode None, bools, 64-bit ints, floats, strs and bytes into a column. Returns (ends, payloads, -1).

    For any other value, NaN, a lone surrogate or more than `most` bytes, returns empty columns and the value's index.
    The caller then falls back to crdtsync.rows.values, which encodes the value or raises the error.
    """
    data, ends = bytearray(), [0]
    for number, value in enumerate(values):
        packed = _packed(value)
        if not packed or len(packed) > most:
            return b"", b"", number
        data += packed
        ends.append(len(data))
    return _int64(ends), bytes(data), -1


def _packed(value: Any) -> bytes:
    """Return the canonical encoding of a scalar, or b"" for any other value."""
    kind = type(value)
    if value is None or kind is bool or (kind is int and -(2**63) <= value < 2**64) or kind is bytes:
        return pack(value)
    if kind is float:
        return b"" if value != value else pack(value + 0.0)
    try:
        return pack(value) if kind is str else b""
    except UnicodeEncodeError:
        return b""


def _is_text(data: Any) -> bool:
    try:
        return "\0" not in bytes(data).decode()
    except UnicodeDecodeError:
        return False


def _int64(values: Sequence[int]) -> bytes:
    return array("q", values).tobytes()


def _integers(buffer: Any) -> Any:
    """View a buffer as a sequence of int64."""
    return memoryview(buffer).cast("B").cast("q")


def _texts(offsets: Any, data: Any, first: int, last: int) -> Iterator[tuple[int, bytes]]:
    ends, view = _integers(offsets), memoryview(data).cast("B")
    if not 0 <= first <= last < len(ends):
        raise ValueError("the requested rows are outside the column")
    for number in range(first, last):
        if not 0 <= ends[number] <= ends[number + 1] <= len(view):
            raise ValueError("an offset is not in the column")
        yield number, view[ends[number] : ends[number + 1]].tobytes()


# ---- writing


class BulkRows:
    """The rows that bulk calls have written, in columns. Each row appears once, in order of first use."""

    __slots__ = ("_places", "before", "events", "images", "keys", "records")

    def __init__(self, expected: int = 0) -> None:
        """Create an empty set of rows with capacity for `expected` of them."""
        self.keys: list[bytes] = []
        self.images: list[bytes | None] = []
        self.before: list[bytes | None] = []  # previous versions of the rows that are not in the first layer
        self.records: dict[bytes, bytes] = {}  # packed records, by prefix; only a page has any
        self.events: list[bytes] = []  # row key of each event
        self._places: dict[bytes, int] = {}

    def records_size(self) -> tuple[int, int]:
        """Return the number of fields in `records`, and how many more bytes their rows would take in a WAL record."""
        return records_size(self.records)

    def find(self, rowkeys: list[bytes], layers: Layers, below: BelowMany) -> list[int]:
        """Record one event per row key and return the rows' indexes. New rows are looked up and appended."""
        missing: list[bytes] = []
        for rowkey in rowkeys:
            self.events.append(rowkey)
            if rowkey in self._places:
                continue
            self._places[rowkey] = len(self.keys)
            self.keys.append(rowkey)
            level, image = next(
                ((level, layer[rowkey]) for level, layer in enumerate(layers) if rowkey in layer), (-1, None)
            )
            self.images.append(image)
            self.before.append(image if level else None)
            if level < 0:
                missing.append(rowkey)
        if missing and below is not None:
            for rowkey, image in zip(missing, below(missing), strict=True):
                place = self._places[rowkey]
                self.images[place] = self.before[place] = image
        return [self._places[rowkey] for rowkey in rowkeys]

    def put(self, place: int, image: bytes) -> int:
        """Replace a row. Returns the size in bytes of its key and new encoding."""
        self.images[place] = image
        return len(self.keys[place]) + len(image)


def cells_step(
    rows: BulkRows, layers: Layers, below: BelowMany, code: bytes, actor: int, seq: int,
    offsets: Any, data: Any, first: int, last: int, steps: Any,
) -> Done:  # fmt: skip
    """Add `steps` (int64) to this actor's cells like `cell_add`. 0 creates no event. Stops at an overflow."""
    tail, amounts = b"\0" + code + actor.to_bytes(4, "big"), _integers(steps)
    moved = [(number, name, amounts[number]) for number, name in _texts(offsets, data, first, last) if amounts[number]]
    size, places = 0, rows.find([name + tail for _, name, _ in moved], layers, below)
    for event, ((number, _, step), place) in enumerate(zip(moved, places, strict=True)):
        try:
            image = cell_add(rows.images[place], actor, seq + event, max(step, 0), max(-step, 0))
        except OverflowError:
            return number, event, size
        size += rows.put(place, image)
    return -1, len(moved), size


def presences_add(
    rows: BulkRows, layers: Layers, below: BelowMany, code: bytes, actor: int, seq: int,
    offsets: Any, data: Any, first: int, last: int, ends: Any, elements: Any,
) -> Done:  # fmt: skip
    """Add the elements in the column (ends, elements) to sets like `presence_add`. Never stops early."""
    added = zip(_texts(offsets, data, first, last), _texts(ends, elements, first, last), strict=True)
    rowkeys = [name + b"\0" + code + element for (_, name), (_, element) in added]
    size, places = 0, rows.find(rowkeys, layers, below)
    for event, place in enumerate(places):
        size += rows.put(place, presence_add(rows.images[place], actor, seq + event))
    return -1, len(places), size


def latests_set(
    rows: BulkRows, layers: Layers, below: BelowMany, code: bytes, actor: int, seq: int,
    offsets: Any, data: Any, first: int, last: int, ends: Any, payloads: Any, now: int, floor: int, most: int,
) -> Done:  # fmt: skip
    """Set registers like `latest_set`. Each timestamp is at least `now`, and later than `floor` and the old value's.

    Stops at a register whose timestamp would exceed `most`.
    """
    tail, wanted = b"\0" + code, _texts(ends, payloads, first, last)
    size, places = 0, rows.find([name + tail for _, name in _texts(offsets, data, first, last)], layers, below)
    for event, (place, (number, payload)) in enumerate(zip(places, wanted, strict=True)):
        image = rows.images[place]
        after = 0 if image is None else row_latest(image)[0]
        stamp = max(now, after + 1, floor + 1)
        if stamp > most:
            return number, event, size
        size += rows.put(place, latest_set(image, actor, seq + event, stamp, payload))
    return -1, len(places), size


def _found(layers: Layers, below: Below, rowkey: bytes) -> bytes | None:
    for layer in layers:
        if rowkey in layer:
            return layer[rowkey]
    return None if below is None else below(rowkey)


# ---- reading


def cells_sum(
    layers: Layers, below: Below, code: bytes, actors: list[int], offsets: Any, data: Any, first: int, last: int,
    out: Any,
) -> int:  # fmt: skip
    """Sum each counter's cells of `actors` into `out` (int64), at the index of the counter's key.

    Returns the index of the first counter whose value does not fit, or -1.
    """
    values = memoryview(out).cast("B").cast("q")
    tails = [code + actor.to_bytes(4, "big") for actor in actors]
    for number, name in _texts(offsets, data, first, last):
        images = (_found(layers, below, name + b"\0" + tail) for tail in tails)
        total = sum(row_cell_value(image) for image in images if image is not None)
        if not -INT_MAX - 1 <= total <= INT_MAX:
            return number
        values[number] = total
    return -1


def images_of(
    layers: Layers, below: Below, code: bytes, offsets: Any, data: Any, first: int, last: int
) -> list[bytes | None]:
    """Return the encoded rows of single-row objects, with None for those that are absent."""
    return [_found(layers, below, name + b"\0" + code) for _, name in _texts(offsets, data, first, last)]


# ---- listing


def listings_merge(
    listings: Sequence[Sequence[tuple[bytes, bytes | None]]], horizon: bytes | None
) -> list[tuple[bytes, bytes]]:
    """Merge sorted listings (newest last) up to the row key `horizon`, dropping rows whose newest version is None."""
    merged: dict[bytes, bytes | None] = {}
    for listing in listings:
        merged.update(listing)
    found = []
    for key in sorted(merged):
        image = merged[key]
        if horizon is not None and key > horizon:
            break
        if image is not None:
            found.append((key, image))
    return found


def cells_gather(
    rows: list[tuple[bytes, bytes]], code: bytes, most: int, whole: bool
) -> tuple[bytes, bytes, bytes, int, int]:
    """Collect the keys and values (int64) of up to `most` counters of type `code` from sorted rows.

    Unless `whole` says that no more rows follow, the counter of the last row may be incomplete: it is left out, and its
    rows are not consumed. Rows of other types are always consumed. Returns (offsets, data, values, rows consumed, index
    of a counter whose value does not fit or -1).
    """
    data, ends, values = bytearray(), [0], array("q")
    used = 0
    while used < len(rows) and len(values) < most:
        end, end_of_name = _object_end(rows, used)
        if rows[used][0][end_of_name + 1 : end_of_name + 2] == code:
            if end == len(rows) and not whole:
                break
            images = [image for _, image in rows[used:end]]
            if not all(map(row_dead, images)):
                total = sum(map(row_cell_value, images))
                if not -INT_MAX - 1 <= total <= INT_MAX:
                    return _int64(ends), bytes(data), values.tobytes(), used, len(values)
                data += rows[used][0][:end_of_name]
                ends.append(len(data))
                values.append(total)
        used = end
    return _int64(ends), bytes(data), values.tobytes(), used, -1


def _object_end(rows: list[tuple[bytes, bytes]], start: int) -> tuple[int, int]:
    """Return the index past the last row of the object that begins at `start`, and the length of its name."""
    name = rows[start][0].index(0)
    prefix = rows[start][0][: name + 2]
    end = start + 1
    while end < len(rows) and rows[end][0].startswith(prefix):
        end += 1
    return end, name


def singles_gather(rows: list[tuple[bytes, bytes]], code: bytes, most: int) -> tuple[bytes, bytes, list[bytes], int]:
    """Collect up to `most` live single-row objects of type `code` from sorted rows.

    Returns (key offsets, key data, encoded rows, rows consumed).
    """
    data, ends, images = bytearray(), [0], list[bytes]()
    tail = b"\0" + code
    for used, (rowkey, image) in enumerate(rows):
        if len(images) == most:
            return _int64(ends), bytes(data), images, used
        name = rowkey.index(0)
        if rowkey[name:] == tail and not row_dead(image):
            data += rowkey[:name]
            ends.append(len(data))
            images.append(image)
    return _int64(ends), bytes(data), images, len(rows)
