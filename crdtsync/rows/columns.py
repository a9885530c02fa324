"""Conversion between the lists or arrays of bulk calls and the buffers that the kernels take.

This module needs numpy, so the first bulk call imports it. An error names the column, the index and the invalid entry:
"keys[17] ('') is empty".
"""

from __future__ import annotations

import reprlib
from collections.abc import Callable, Iterable
from itertools import pairwise
from typing import Any, NamedTuple, cast

import numpy as np
from numpy.typing import NDArray

from crdtsync.errors import CounterOverflow, CrdtsyncError, InvalidKey, InvalidValue, ValueTooLarge
from crdtsync.kernels import payloads_pack, texts_check, texts_pack
from crdtsync.rows.amounts import STEP_MAX, check_step
from crdtsync.rows.coercion import FINE_UNITS
from crdtsync.rows.keys import NAME_MAX, ROW_KEY_MAX, check_name

Int64s = NDArray[np.int64]
Bytes = NDArray[np.uint8]
Array = NDArray[Any]


class Texts:
    """A column of strings in Arrow's layout: string i is `data[offsets[i]:offsets[i + 1]]`, in UTF-8.

    `offsets` (int64) has one more entry than there are strings. pyarrow can wrap both buffers as a LargeStringArray.
    """

    __slots__ = ("data", "offsets")

    def __init__(self, offsets: Any, data: Any) -> None:
        """Wrap ascending integer `offsets` and `data`, any buffer of bytes. Raises InvalidValue.

        The strings themselves are validated by the call that receives the column.
        """
        self.offsets: Int64s = _as_int64(np.asarray(offsets), "offsets", np.int64)
        self.data: Bytes = np.frombuffer(data, np.uint8)
        if not len(self.offsets):
            raise InvalidValue("offsets is empty; it needs one more entry than there are texts.", hint="")

    @property
    def buffers(self) -> tuple[Int64s, Bytes]:
        """The (offsets, data) pair that the kernels take."""
        return self.offsets, self.data

    def __len__(self) -> int:
        return len(self.offsets) - 1

    def tolist(self) -> list[str]:
        """Return the strings as a list."""
        data, ends = self.data.tobytes(), self.offsets.tolist()
        return [data[start:end].decode() for start, end in pairwise(ends)]

    def __repr__(self) -> str:
        return f"<{len(self)} texts of {self.data.nbytes} bytes>"


class Packed(NamedTuple):
    """A column of canonically encoded values, in the same layout as `Texts`."""

    offsets: Int64s
    data: Bytes

    def tolist(self) -> list[bytes]:
        """Return the encoded values as a list."""
        data, ends = self.data.tobytes(), self.offsets.tolist()
        return [data[start:end] for start, end in pairwise(ends)]


Arguments = Int64s | Packed


class Columns(NamedTuple):
    """Objects of one type, in key order: `values[i]` is the value of the object under key i."""

    keys: Texts
    values: Array


def _as_int64(array: Array, what: str, dtype: type) -> Array:
    """Return an integer column as a contiguous int64 array. Raises InvalidValue."""
    if array.ndim != 1 or array.dtype.kind not in "iu":
        raise InvalidValue(
            f"{what} is an array of {array.dtype} with {array.ndim} dimensions; it must be a column of integers.",
            hint="",
        )
    column: Array = np.ascontiguousarray(array, dtype)
    return column if column.flags.aligned else column.copy()


def _as_list(column: Any, what: str) -> list[Any]:
    """Return a column as a list of Python objects. Raises InvalidValue."""
    if type(column) is list:
        return column
    if isinstance(column, (str, bytes, bytearray, dict, set)) or not isinstance(column, Iterable):
        raise InvalidValue(
            f"{what} is of type {type(column).__name__}; it must be a column.", hint="Pass a list or an array."
        )
    if _is_masked(column):
        raise InvalidValue(
            f"{what} is a masked array; the masked entries would be written too.",
            hint="Drop those entries from all columns, or replace them with column.filled(value).",
        )
    if hasattr(column, "__array__"):
        array = np.asarray(column)
        if array.ndim != 1:
            raise InvalidValue(f"{what} has {array.ndim} dimensions; a column has one.", hint="")
        return _objects(array, what)
    return list(column)


def _is_masked(column: Any) -> bool:
    """Return whether `column` is a masked array. `np.ma` is checked last, because its lazy import takes 30 ms."""
    return isinstance(column, np.ndarray) and type(column) is not np.ndarray and isinstance(column, np.ma.MaskedArray)


def _objects(array: Array, what: str) -> list[Any]:
    """Return `array.tolist()`. Raises InvalidValue for times that Python's types cannot hold exactly."""
    entries = cast("list[Any]", array.tolist())
    if array.dtype.kind in "mM":  # `tolist` returns ints for units and ranges that Python's types lack
        if np.datetime_data(array.dtype)[0] in FINE_UNITS:
            coarse = array.astype(f"{array.dtype.kind}8[us]")
            exact = (coarse == array).tolist()
            entries = [new if same else old for new, old, same in zip(coarse.tolist(), entries, exact, strict=True)]
        for number, entry in enumerate(entries):
            if type(entry) is int:
                raise InvalidValue(
                    f"{what}[{number}] ({array[number]}) is a {array.dtype} that Python's datetime cannot hold.",
                    hint=f'Round them with column.astype("{array.dtype.kind}8[us]"), or pass numbers.',
                )
    return entries


def _describe(what: str, number: int, entry: Any) -> str:
    try:
        shown = reprlib.repr(entry)
    except ValueError:  # Python refuses to format an int of more than 4,300 digits
        shown = f"an {type(entry).__name__} too long to write out"
    return f"{what}[{number}] ({shown})"


# ---- keys


def keys_of(column: Any, bytes_max: int = NAME_MAX) -> Texts:
    """Validate a column of keys: Texts, or a list or array of str. Fixed-width bytes arrays ("S") must hold UTF-8.

    Raises InvalidKey for an invalid key, and InvalidValue if `column` is not a column.
    """
    if isinstance(column, Texts):
        return _check_texts(column, bytes_max)
    entries = _as_list(column, "keys")
    if isinstance(column, np.ndarray) and column.dtype.kind == "S":
        return _check_texts(Texts(_offsets(entries), b"".join(entries)), bytes_max)
    offsets, data, bad = texts_pack(entries, bytes_max)
    if bad >= 0:  # the kernel takes no subclass of str
        entries = [str.__str__(entry) if isinstance(entry, str) else entry for entry in entries]
        offsets, data, bad = texts_pack(entries, bytes_max)
    if bad >= 0:
        raise _bad_key(bad, entries[bad], bytes_max)
    return Texts(np.frombuffer(offsets, np.int64), data)


def _check_texts(texts: Texts, bytes_max: int) -> Texts:
    bad = texts_check(texts.offsets, texts.data, bytes_max)
    if bad < 0:
        return texts
    start, end = texts.offsets[bad : bad + 2].tolist()
    if not 0 <= start <= end <= len(texts.data):
        raise InvalidKey(f"keys[{bad}] lies outside of the column's data: from {start:,} to {end:,}.")
    raw = texts.data[start:end].tobytes()
    try:
        raise _bad_key(bad, raw.decode(), bytes_max)
    except UnicodeDecodeError:
        raise InvalidKey(f"{_describe('keys', bad, raw)} is not UTF-8.") from None


def _bad_key(number: int, key: Any, bytes_max: int) -> InvalidKey:
    try:
        check_name(key, _describe("keys", number, key), bytes_max)
    except InvalidKey as error:
        return error
    raise AssertionError("the kernels and check_name disagree")


def _offsets(parts: list[bytes]) -> Int64s:
    ends = np.zeros(len(parts) + 1, np.int64)
    np.cumsum(np.fromiter(map(len, parts), np.int64, len(parts)), out=ends[1:])
    return ends


# ---- amounts, values and elements


def same_length(what: str, found: int, keys: Texts) -> None:
    """Raise InvalidValue unless a column has one entry per key."""
    if found != len(keys):
        raise InvalidValue(f"{what} has {found:,} entries; keys has {len(keys):,}.", hint="")


def steps_of(column: Any, keys: Texts, minimum: int) -> Int64s:
    """Validate counter steps: one int for all keys, or a column of ints. `minimum` is 0 for a G-Counter.

    Raises InvalidValue, CounterOverflow or NegativeStep.
    """
    if not isinstance(column, (np.ndarray, list)) and hasattr(type(column), "__index__"):
        return np.full(len(keys), check_step(column, minimum), np.int64)
    if isinstance(column, np.ndarray) and column.ndim == 1 and column.dtype.kind in "iu" and not _is_masked(column):
        steps = column
    else:
        steps = _steps(_as_list(column, "amounts"), minimum)
    same_length("amounts", len(steps), keys)
    if steps.dtype.kind == "u":
        _reject_first_step(steps > STEP_MAX, steps, minimum)
    steps = _as_int64(steps, "amounts", np.int64)
    _reject_first_step(steps < max(minimum, -STEP_MAX), steps, minimum)
    return steps


def _steps(entries: list[Any], minimum: int) -> Int64s:
    if set(map(type, entries)) == {int}:
        try:
            return np.array(entries, np.int64)  # the caller checks the range
        except OverflowError:
            pass  # the loop below reports which one
    steps = np.zeros(len(entries), np.int64)
    for number, step in enumerate(entries):
        if type(step) is int and minimum <= step <= STEP_MAX:
            steps[number] = step
        else:
            steps[number] = _check_entry(check_step, "amounts", number, step, minimum)
    return steps


def _reject_first_step(bad: NDArray[np.bool_], steps: Array, minimum: int) -> None:
    """Raise the error of `check_step` for the first invalid step."""
    if bad.any():
        number = int(np.flatnonzero(bad)[0])
        _check_entry(check_step, "amounts", number, int(steps[number]), minimum)


def _check_entry(check: Callable[..., Any], what: str, number: int, entry: Any, *args: Any) -> Any:
    """Return `check(entry, *args)`. If it raises, add the entry's position to the message."""
    try:
        return check(entry, *args)
    except CrdtsyncError as error:
        raise type(error)(f"{_describe(what, number, entry)}: {error.message}", hint=error.hint) from error.__cause__


def packed_of(column: Any, what: str, keys: Texts, encode: Callable[[Any], bytes], bytes_max: int) -> Packed:
    """Encode a column of values or set elements canonically. Arrays are converted with `tolist` first.

    `encode` encodes one entry. Raises InvalidValue or ValueTooLarge.
    """
    entries = _as_list(column, what)
    same_length(what, len(entries), keys)
    offsets, data, bad = payloads_pack(entries, bytes_max)
    if bad < 0:
        return Packed(np.frombuffer(offsets, np.int64), np.frombuffer(data, np.uint8))
    parts = [_check_entry(encode, what, number, entry) for number, entry in enumerate(entries)]
    return Packed(_offsets(parts), np.frombuffer(b"".join(parts), np.uint8))


def check_elements(keys: Texts, elements: Packed) -> None:
    """Raise ValueTooLarge if an element does not fit in its row key."""
    sizes = np.diff(keys.offsets) + np.diff(elements.offsets) + 2
    if len(sizes) and int(sizes.max()) > ROW_KEY_MAX:
        number = int((sizes > ROW_KEY_MAX).argmax())
        raise ValueTooLarge(
            f"elements[{number}] takes {int(sizes[number]):,} bytes with its key; the limit is {ROW_KEY_MAX:,}.",
            hint="Keep large values in a register and their names in the set.",
        )


# ---- results


def numbers(values: Iterable[Any], keys: Texts) -> Int64s:
    """Return counter values as an int64 array. Raises CounterOverflow if one does not fit."""
    found = np.zeros(len(keys), np.int64)
    for number, value in enumerate(values):
        if not -STEP_MAX - 1 <= value <= STEP_MAX:
            raise overflow_error(number, keys)
        found[number] = value
    return found


def overflow_error(number: int, keys: Texts) -> CounterOverflow:
    """Return the error for a counter whose value does not fit in int64."""
    start, end = keys.offsets[number : number + 2].tolist()
    key = keys.data[start:end].tobytes().decode()
    return CounterOverflow(
        f"The value of the counter {key!r}, keys[{number}], does not fit in 64 bits.", hint="Read it by its handle."
    )


def booleans(values: Iterable[bool], count: int) -> NDArray[np.bool_]:
    """Return flag values as a bool array."""
    return np.fromiter(values, np.bool_, count)


def objects(values: Iterable[Any], count: int) -> NDArray[np.object_]:
    """Return arbitrary values as a one-dimensional object array."""
    return np.fromiter(values, object, count)


class Page:
    """A builder that concatenates scanned slices into `Columns`."""

    def __init__(self) -> None:
        self._offsets: list[Int64s] = [np.zeros(1, np.int64)]
        self._data = bytearray()
        self._values: list[Array] = []
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def add(self, keys: tuple[bytes, bytes], values: Array) -> None:
        """Append a slice: the (offsets, data) of its keys, and their values."""
        offsets, data = keys
        self._offsets.append(np.frombuffer(offsets, np.int64)[1:] + len(self._data))
        self._data += data
        self._values.append(values)
        self._count += len(values)

    def columns(self) -> Columns:
        """Return everything added so far."""
        return Columns(Texts(np.concatenate(self._offsets), bytes(self._data)), np.concatenate(self._values))


def int64s(values: bytes) -> Int64s:
    """Wrap the integers that a kernel returned as an int64 array."""
    return np.frombuffer(values, np.int64)
