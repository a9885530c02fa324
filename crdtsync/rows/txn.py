"""What a data type asks of the store while it changes rows, and the walks over rows that types share."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple, Protocol

from crdtsync.errors import BatchTooLarge, InvalidValue
from crdtsync.kernels import (
    CELL,
    LATEST,
    LONG_WAY,
    PRESENCE,
    cell_reset,
    latest_set,
    presence_remove,
    row_dead,
    row_kind,
    row_latest,
    row_payloads,
    values_set,
)
from crdtsync.rows import values
from crdtsync.rows.keys import Place
from crdtsync.rows.packed import Row

SLICE = 1000  # rows of one scan
ROW_BYTES = 16  # lengths and actor table entries that a row takes in a part, beyond key and image


class Txn(Protocol):
    """One all-or-nothing change of a bucket.  Reads see what the transaction has put so far."""

    node: str  # name of the node that writes

    def now_us(self) -> int:
        """Local wall time in microseconds since 1970."""

    def sync_before_publishing(self) -> None:
        """Keep this transaction from readers and peers until it is on disk, so that a power cut cannot undo it."""

    def get(self, rowkey: bytes) -> bytes | None:
        """Image of a row, or None.  Raises RowDamaged."""

    def scan(self, prefix: bytes, after: bytes = b"", limit: int = SLICE) -> list[Row]:
        """Rows that start with `prefix`, beyond the row key `after`, in order; dead ones among them."""

    def put(self, rowkey: bytes, image: bytes) -> None: ...

    def next_event(self) -> tuple[int, int]:
        """The next (actor index, seq).  Every event goes into exactly one `put`."""

    def stamp(self, after: int) -> int:
        """A stamp later than `after`, than local time, and than the stamp floor."""


NOTHING, GROWTH, STEP, VALUE, FIELD = "nothing", "growth", "step", "value", "field"
ELEMENT, ELEMENTS, ARGUMENTS = "element", "elements", "arguments"


class Verb(NamedTuple):
    """One thing that can be done to objects of one type: `run(txn, place, argument)`.

    What the argument is: a positive int (GROWTH), an int but 0 (STEP), canonical bytes of a hashable value (ELEMENT), a
    list of those, each once (ELEMENTS), canonical bytes of a value (VALUE), a list of those, which the verb
    validates (ARGUMENTS), UTF-8 of a field name (FIELD), or None (NOTHING).
    """

    name: str  # "orset.add": the name that it has on the wire and in the registry
    run: Callable[[Txn, Place, Any], Any]
    takes: str = NOTHING
    writes: bool = True  # may make its object visible, so that a map field takes its type
    bulk: bool = False  # may put any number of rows
    way: int = LONG_WAY  # for one that always puts one row: how the compiled write path does the same
    returns: bool = False  # is called for what `run` returns, a storable value, so it cannot be part of a batch
    replaces: bool = False  # overwrites its whole object, and so ends the object's time to live
    durable: bool = False  # the caller is answered only once the write is on disk


class Scanner(Protocol):
    """The reading half of `Txn`, met by a bucket, too."""

    def scan(self, prefix: bytes, after: bytes = b"", limit: int = SLICE) -> list[Row]: ...


def rows_below(source: Scanner, prefix: bytes, after: bytes = b"") -> Iterator[Row]:
    """All rows that start with `prefix`, slice by slice; a caller may put rows that have been told already."""
    while True:
        rows = source.scan(prefix, after, SLICE)
        yield from rows
        if len(rows) < SLICE:
            return
        after = rows[-1][0]


def first_live(source: Scanner, prefix: bytes, after: bytes = b"") -> bytes | None:
    """The first live row that starts with `prefix`, beyond `after`.

    Most often it is the first one, so the first slices are small.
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
    """The decoded ARGUMENTS of a verb that takes those in `names`.  Raises InvalidValue for another number."""
    if len(payloads) != len(names):
        raise InvalidValue(f"The verb takes the arguments {', '.join(names)}; {len(payloads)} were given.", hint="")
    return [values.load(payload) for payload in payloads]


def siblings(image: bytes | None) -> list[Any]:
    """The concurrent values of a multi-value row, decoded; none for an absent row or a tombstone."""
    return [] if image is None else [values.load(payload) for payload in row_payloads(image)]


def put_value(txn: Txn, rowkey: bytes, payload: bytes) -> None:
    """Replace all values of a multi-value row by one."""
    actor, seq = txn.next_event()
    txn.put(rowkey, values_set(txn.get(rowkey), actor, seq, payload))


def remove_if_live(txn: Txn, rowkey: bytes) -> None:
    """Remove one row; no event when it is absent or a tombstone."""
    image = txn.get(rowkey)
    if image is not None and not row_dead(image):
        remove_row(txn, rowkey, image)


def remove_below(txn: Txn, prefix: bytes) -> None:
    """Observed-remove of everything below `prefix`: each live row gets a removal event of its own.

    What a concurrent writer adds has events that these removals have not seen, so it survives the merge.  Raises
    BatchTooLarge as soon as the row keys alone exceed the transaction's bound, before the costly part.
    """
    live, left = [], bound_of(txn)
    for row in rows_below(txn, prefix):
        if not row_dead(row[1]):
            live.append(row)
            left -= len(row[0]) + ROW_BYTES
            if left < 0:
                raise BatchTooLarge(f"A removal writes over {bound_of(txn):,} bytes of rows.")
    for row in live:
        remove_row(txn, *row)


def bound_of(txn: Txn) -> int:
    """The bytes of rows that a transaction may put; only some have a bound of their own."""
    return getattr(txn, "bytes_max", sys.maxsize)


def remove_row(txn: Txn, rowkey: bytes, image: bytes) -> None:
    """Put the removal of one live row."""
    kind = row_kind(image)
    if kind == LATEST:
        stamp = txn.stamp(row_latest(image)[0])
        actor, seq = txn.next_event()
        txn.put(rowkey, latest_set(image, actor, seq, stamp, None))
        return
    actor, seq = txn.next_event()
    if kind == CELL:
        txn.put(rowkey, cell_reset(image, actor, seq))
    elif kind == PRESENCE:
        txn.put(rowkey, presence_remove(image, actor, seq))
    else:
        txn.put(rowkey, values_set(image, actor, seq, None))
