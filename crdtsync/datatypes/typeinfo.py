"""`TypeInfo`, the interface between a data type and the rest of crdtsync."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, NamedTuple, Protocol

from crdtsync.kernels import RowSink
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import Scanner, Verb

# Interprets the rows of one object, tombstones included. The second argument is the length of the object's prefix.
Reader = Callable[[Sequence[Row], int], Any]


class SummarySource(Scanner, Protocol):
    """The bucket from which a summary is built."""

    def get(self, rowkey: bytes) -> bytes | None:
        """Return the encoded row, or None."""

    def feed(self, sink: RowSink, prefix: bytes) -> None:
        """Give a sink all rows that start with `prefix`."""


class Summary(Protocol):
    """An aggregate of one object's rows, maintained incrementally in memory."""

    def apply(self, tail: bytes, before: bytes | None, after: bytes | None) -> bool:
        """Update the summary for one changed row. Returns False if it must be rebuilt from the rows."""

    def read(self, view: str) -> Any:
        """Return a view other than "dump", or for "" the value."""

    def rows(self, prefix: bytes) -> list[Row]:
        """Return a few rows that give the same value and views (except "dump") as all of the object's rows."""


def _accept_any_row(tail: bytes, payloads: list[Any]) -> None:
    """Accept every row."""


class TypeInfo(NamedTuple):
    """The description of one data type.

    A type with an upper-case `code` is an extension type: the first byte of each row key's tail is the row kind, and
    its value is a storable value. It has a view "dump", its complete logical state as a list of storable entries, and
    an operation `load` that writes such a list, in one call or several. Export and import use these two. A view is read
    with `bucket.view(place, name)`, on embedded and remote buckets alike.
    """

    name: str
    code: bytes
    verbs: tuple[Verb, ...]
    value: Reader
    plain: Reader  # the value as shown inside a map, a listing or a change; never raises
    feature: str = ""  # every member must advertise it before the type may be written; "" for the basic types
    system: bool = False  # bookkeeping under the empty key: replicated, but never listed, watched or exported
    views: Mapping[str, Reader] = MappingProxyType({})  # additional readers by name; each returns a storable value
    load: Verb | None = None
    # Validates a row of an extension type that comes from a peer or a file, given the tail of its key and its decoded
    # payloads. Raises ValueError or TypeError.
    check: Callable[[bytes, list[Any]], None] = _accept_any_row
    # For a type whose objects have many rows and a small value: builds the summary that is read in place of the rows.
    # It gets the object's prefix. Such a type's views, except "dump", depend only on the object's first row.
    summary: Callable[[SummarySource, bytes], Summary] | None = None

    @property
    def dump(self) -> Reader | None:
        """The reader of an extension type's complete state. None for other types, whose value is their state."""
        return self.views.get("dump")
