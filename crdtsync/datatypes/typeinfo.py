"""The description of a data type: all that the rest of crdtsync knows about it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, NamedTuple, Protocol

from crdtsync.rows.packed import Row
from crdtsync.rows.txn import Verb

# Interprets the rows of one object, tombstones included.  The second argument is the length of the object's prefix.
Reader = Callable[[Sequence[Row], int], Any]


class Summary(Protocol):
    """What the rows of one object amount to, kept up to date in memory."""

    def apply(self, tail: bytes, before: bytes | None, after: bytes | None) -> bool:
        """Take in the change of one row.  False: the summary has to be built again from the rows."""

    def rows(self, prefix: bytes) -> list[Row]:
        """A few rows that the type's value and its views, except "dump", read like all of the object's rows."""


def _anything(tail: bytes, payloads: list[Any]) -> None:
    """Accept every row."""


class TypeInfo(NamedTuple):
    """One data type.

    A type with an upper-case `code` is an extension type: the first byte of each row key's tail is the row kind, and
    its value is a storable value.  It has a view "dump", its complete logical state as a list of storable entries, and
    a verb `load` that writes such a list, at once or in consecutive pieces; export and import use the two.  A view is
    read with `bucket.view(place, name)`, on embedded and remote buckets alike.
    """

    name: str
    code: bytes
    verbs: tuple[Verb, ...]
    value: Reader
    plain: Reader  # the value inside a map, a listing or a change: never raises
    feature: str = ""  # what every member must advertise before the type may be written; "": all versions know it
    system: bool = False  # bookkeeping under the empty key: replicated, but never listed, watched or exported
    views: Mapping[str, Reader] = MappingProxyType({})  # further readings by name; each gives a storable value
    load: Verb | None = None
    # Validates a row of an extension type that comes from a peer or a file, given the tail of its key and its decoded
    # payloads.  Raises ValueError or TypeError.
    check: Callable[[bytes, list[Any]], None] = _anything
    # For a type whose objects have many rows and a small value: builds the summary that is read in place of the rows.
    summary: Callable[[Iterable[Row], int], Summary] | None = None

    @property
    def dump(self) -> Reader | None:
        """The complete logical state of an extension type; None for the other types, whose value is their state."""
        return self.views.get("dump")
