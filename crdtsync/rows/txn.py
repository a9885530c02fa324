"""The transaction interface that data types write through, and the row helpers that they share."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from itertools import chain
from typing import Any, NamedTuple, Protocol

from crdtsync.errors import BatchTooLarge, InvalidValue
from crdtsync.kernels import SLOW_PATH, prefix_remove, row_dead, row_payloads, rows_payloads, rows_remove, values_set
from crdtsync.rows import values
from crdtsync.rows.keys import Place
from crdtsync.rows.packed import Row

SLICE = 1000  # rows per scan
ROW_BYTES = 16  # per-row overhead in a chunk: lengths and actor table entries


class Txn(Protocol):
    """One atomic change to a bucket. Reads see the transaction's own writes."""

    node: str  # name of the writing node
    is_edge: bool  # whether that is an edge node, whose clock is not trusted

    def now_us(self) -> int:
        """Return the local wall time in microseconds since 1970."""

    def sync_before_publishing(self) -> None:
        """Hide this transaction from readers and peers until it is on disk, so that a power cut cannot undo it."""

    def remove_later(self, scope: bytes) -> None:
        """Have an expired scope removed in the background, without waiting for other nodes, even if this fails."""

    def get(self, rowkey: bytes) -> bytes | None:
        """Return the encoded row, or None. Raises RowDamaged."""

    def scan(self, prefix: bytes, after: bytes = b"", limit: int = SLICE) -> list[Row]:
        """Return, in order, up to `limit` rows that start with `prefix` and follow `after`. Includes tombstones."""

    def put(self, rowkey: bytes, image: bytes) -> None: ...

    def next_event(self) -> tuple[int, int]:
        """Allocate the next dot, (actor index, seq). Every dot must be used in exactly one `put`."""

    def stamp(self, after: int) -> int:
        """Return an LWW timestamp later than `after`, the local time and the bucket's stamp floor."""


NOTHING, GROWTH, STEP, VALUE, FIELD = "nothing", "growth", "step", "value", "field"
ELEMENT, ELEMENTS, ARGUMENTS = "element", "elements", "arguments"


class Verb(NamedTuple):
    """An operation on objects of one type, executed as `run(txn, place, argument)`.

    `takes` names the kind of argument:

    - NOTHING: None.
    - GROWTH: a positive int.
    - STEP: a non-zero int.
    - VALUE: a canonically encoded value.
    - ARGUMENTS: a list of encoded values, which the operation validates.
    - ELEMENT: a canonically encoded hashable value.
    - ELEMENTS: a list of distinct encoded elements.
    - FIELD: a field name in UTF-8.
    """

    name: str  # the name on the wire and in the registry, such as "orset.add"
    run: Callable[[Txn, Place, Any], Any]
    takes: str = NOTHING
    writes: bool = True  # may make the object visible, which fixes the type of its map field
    bulk: bool = False  # may write any number of rows
    fast_path: int = SLOW_PATH  # if the operation always writes one row: its equivalent on the compiled fast path
    returns: bool = False  # the caller needs the result of `run`, a storable value, so it cannot be batched
    replaces: bool = False  # overwrites the entire object, which clears its time to live
    durable: bool = False  # the call returns only once the write is on disk


class Scanner(Protocol):
    """The scanning part of `Txn`. Buckets implement it too."""

    def scan(self, prefix: bytes, after: bytes = b"", limit: int = SLICE) -> list[Row]: ...


def rows_below(source: Scanner, prefix: bytes, after: bytes = b"") -> Iterator[Row]:
    """Yield all rows that start with `prefix`, slice by slice. The caller may overwrite rows already yielded."""
    return chain.from_iterable(slices_below(source, prefix, after))


def slices_below(source: Scanner, prefix: bytes, after: bytes = b"") -> Iterator[list[Row]]:
    """Like `rows_below`, but yield the slices."""
    while True:
        rows = source.scan(prefix, after, SLICE)
        yield rows
        if len(rows) < SLICE:
            return
        after = rows[-1][0]


def first_live(source: Scanner, prefix: bytes, after: bytes = b"") -> bytes | None:
    """Return the key of the first live row that starts with `prefix` and follows `after`, or None.

    The very first row is usually live, so the scan starts with small slices.
    """
    limit = 4
    while True:
        rows = source.scan(prefix, after, limit)
        for rowkey, image in rows:
            if not row_dead(image):
                return rowkey
        if len(rows) < limit:
            return None
        after = rows[-1][0]
        limit = min(limit * 4, SLICE)


def arguments_of(payloads: list[bytes], *names: str) -> list[Any]:
    """Decode the ARGUMENTS of an operation with the parameters `names`. Raises InvalidValue if the count differs."""
    if len(payloads) != len(names):
        raise InvalidValue(f"The verb takes the arguments {', '.join(names)}; {len(payloads)} were given.", hint="")
    return [values.load(payload) for payload in payloads]


def siblings(image: bytes | None) -> list[Any]:
    """Return the decoded concurrent values of a multi-value row. An absent row or a tombstone has none."""
    return [] if image is None else [values.load(payload) for payload in row_payloads(image)]


def all_siblings(rows: list[Row]) -> list[list[Any]]:
    """Return the `siblings` of each row, in no particular order within a row."""
    found: list[list[Any]] = values.load(rows_payloads(rows))
    return found


def put_value(txn: Txn, rowkey: bytes, payload: bytes) -> None:
    """Replace all values of a multi-value row by one."""
    actor, seq = txn.next_event()
    txn.put(rowkey, values_set(txn.get(rowkey), actor, seq, payload))


def remove_if_live(txn: Txn, rowkey: bytes) -> None:
    """Remove one row. Creates no event if the row is absent or a tombstone."""
    image = txn.get(rowkey)
    if image is not None and not row_dead(image):
        remove_row(txn, rowkey, image)


def remove_below(txn: Txn, prefix: bytes) -> None:
    """Remove every live row under `prefix` (observed-remove). Each row gets its own removal event.

    A concurrent write has dots that these removals have not seen, so it survives the merge. Raises BatchTooLarge before
    writing anything if the row keys alone exceed the transaction's size limit.
    """
    if not prefix_remove(txn, prefix, size_limit(txn), ROW_BYTES, SLICE):
        raise BatchTooLarge(f"A removal writes over {size_limit(txn):,} bytes of rows.")


def size_limit(txn: Txn) -> int:
    """Return how many bytes of rows a transaction may write. Only some transactions have a limit."""
    return getattr(txn, "bytes_max", sys.maxsize)


def remove_row(txn: Txn, rowkey: bytes, image: bytes) -> None:
    """Replace one live row with a tombstone."""
    rows_remove(txn, [(rowkey, image)])


class BoundedTxn:
    """A transaction limited to `bytes_max` bytes, because its rows must be replicated in one chunk."""

    __slots__ = (
        "_left",
        "_put",
        "bytes_max",
        "get",
        "is_edge",
        "next_event",
        "node",
        "now_us",
        "remove_later",
        "scan",
        "stamp",
        "sync_before_publishing",
    )  # fmt: skip

    def __init__(self, txn: Txn, bytes_max: int) -> None:
        self.get, self.scan, self.next_event, self.stamp = txn.get, txn.scan, txn.next_event, txn.stamp
        self._put, self.node, self.now_us = txn.put, txn.node, txn.now_us
        self.is_edge, self.sync_before_publishing = txn.is_edge, txn.sync_before_publishing
        self.remove_later = txn.remove_later
        self._left = self.bytes_max = bytes_max

    @property
    def used(self) -> int:
        """Bytes of the rows put so far."""
        return self.bytes_max - self._left

    def put(self, rowkey: bytes, image: bytes) -> None:
        """Write a row, as Txn.put does. Raises BatchTooLarge."""
        self._left -= len(rowkey) + len(image) + ROW_BYTES
        if self._left < 0:
            raise BatchTooLarge(f"A batch writes over {self.bytes_max:,} bytes of rows.")
        self._put(rowkey, image)
