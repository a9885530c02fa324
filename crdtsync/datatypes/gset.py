"""G-Set: a set that only grows, with one presence row per element.

Single elements cannot be removed. Deleting the object or its field removes every element that the deleting node has
seen. Such an element can be added again.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from crdtsync.datatypes.typeinfo import TypeInfo
from crdtsync.errors import InvalidValue
from crdtsync.kernels import BY_ELEMENT, elements_add, rows_elements
from crdtsync.rows import values
from crdtsync.rows.keys import Place
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import ELEMENT, ELEMENTS, SLICE, Txn, Verb

NAME = "gset"
CODE = b"s"


def add(txn: Txn, place: Place, element: bytes) -> None:
    """Add an element. Creates an event even if it is present, so that the add survives a concurrent deletion."""
    elements_add(txn, place, (element,))


def members(rows: Sequence[Row], skip: int) -> list[bytes]:
    """Return the encoded elements that are present, in order. `skip` is the length of the object's prefix."""
    return rows_elements(list(rows), skip)


def _present(rows: Sequence[Row], skip: int) -> list[Any]:
    """Like `members`, but decoded. One call for all rows would hold the GIL, and so keep every writer waiting."""
    found: list[Any] = []
    for at in range(0, len(rows), SLICE):
        found += rows_elements(list(rows[at : at + SLICE]), skip, values.load)
    return found


def value(rows: Sequence[Row], skip: int) -> set[Any]:
    """Return the elements as a Python set. Raises InvalidValue if two of them are equal in Python."""
    return exact_set(_present(rows, skip))


def exact_set(present: list[Any]) -> set[Any]:
    """Convert distinct elements to a Python set. Raises InvalidValue if two of them are equal in Python."""
    elements = _set_of(present)
    if len(elements) != len(present):
        raise InvalidValue(
            f"A set holds {len(present)} elements, but some of them are equal in Python (such as 1, 1.0 and True).",
            hint="Iterate over the set, or use len() and `in`: they are exact.",
        )
    return elements


def plain(rows: Sequence[Row], skip: int) -> set[Any] | list[Any]:
    """Like `value`, but return a list instead of raising, so that one such set cannot make a listing fail."""
    return set_or_list(_present(rows, skip))


def set_or_list(present: list[Any]) -> set[Any] | list[Any]:
    """Convert distinct elements to a Python set, or return the list if two of them are equal in Python."""
    elements = _set_of(present)
    return elements if len(elements) == len(present) else present


def _set_of(present: list[Any]) -> set[Any]:
    """Build a set in slices: one call for all elements would hold the GIL, and so keep every writer waiting."""
    elements = set(present[:SLICE])
    for at in range(SLICE, len(present), SLICE):
        elements.update(present[at : at + SLICE])
    return elements


VERBS = (
    ADD := Verb("gset.add", add, ELEMENT, fast_path=BY_ELEMENT),
    UPDATE := Verb("gset.update", elements_add, ELEMENTS, bulk=True),
)
TYPE = TypeInfo(NAME, CODE, VERBS, value, plain)
