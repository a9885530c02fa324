"""The transaction interface that data types write through, and the row helpers that they share."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import chain
from typing import Any, NamedTuple, Protocol

from crdtsync.errors import InvalidValue
from crdtsync.kernels import SLOW_PATH, row_payloads, rows_remove
from crdtsync.kernels import BoundedTxn as BoundedTxn
from crdtsync.kernels import first_live as first_live
from crdtsync.kernels import put_value as put_value
from crdtsync.kernels import remove_below as remove_below
from crdtsync.kernels import remove_if_live as remove_if_live
from crdtsync.kernels import size_limit as size_limit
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

    def summary(self, prefix: bytes) -> Any:
        """Return the summary of an object whose type has one, or None if this transaction has written to the object."""

    def is_timed(self, name: str) -> bool:
        """Return whether a key or a field of it has a deadline, or has had one during this transaction."""

    def timed_scopes(self, prefix: bytes) -> list[bytes]:
        """Return, in order, the keys and fields under a prefix within a key that may have a deadline."""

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


def arguments_of(payloads: list[bytes], *names: str) -> list[Any]:
    """Decode the ARGUMENTS of an operation with the parameters `names`. Raises InvalidValue if the count differs."""
    if len(payloads) != len(names):
        raise InvalidValue(f"The verb takes the arguments {', '.join(names)}; {len(payloads)} were given.", hint="")
    return [values.load(payload) for payload in payloads]


def siblings(image: bytes | None) -> list[Any]:
    """Return the decoded concurrent values of a multi-value row. An absent row or a tombstone has none."""
    return [] if image is None else [values.load(payload) for payload in row_payloads(image)]


def remove_row(txn: Txn, rowkey: bytes, image: bytes) -> None:
    """Replace one live row with a tombstone."""
    rows_remove(txn, [(rowkey, image)])
