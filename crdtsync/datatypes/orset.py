"""OR-Set (observed-remove set), with one presence row per element. An add wins over a concurrent removal."""

from __future__ import annotations

from crdtsync.datatypes.gset import add, members, plain, value
from crdtsync.datatypes.typeinfo import TypeInfo
from crdtsync.kernels import BY_ELEMENT, elements_add, presence_remove, remove_place, row_dead
from crdtsync.rows import values
from crdtsync.rows.keys import Place
from crdtsync.rows.txn import ELEMENT, ELEMENTS, Txn, Verb

NAME = "orset"
CODE = b"o"


def discard(txn: Txn, place: Place, element: bytes) -> None:
    """Remove an element. Creates no event if it is absent."""
    _remove_element(txn, place, element)


def remove(txn: Txn, place: Place, element: bytes) -> None:
    """Remove an element. Raises KeyError when it is absent."""
    if not _remove_element(txn, place, element):
        raise KeyError(values.load(element))


def _remove_element(txn: Txn, place: Place, element: bytes) -> bool:
    rowkey = place.element(element)
    image = txn.get(rowkey)
    if image is None or row_dead(image):
        return False
    actor, seq = txn.next_event()
    txn.put(rowkey, presence_remove(image, actor, seq))
    return True


VERBS = (
    ADD := Verb("orset.add", add, ELEMENT, fast_path=BY_ELEMENT),
    UPDATE := Verb("orset.update", elements_add, ELEMENTS, bulk=True),
    DISCARD := Verb("orset.discard", discard, ELEMENT, writes=False),
    REMOVE := Verb("orset.remove", remove, ELEMENT, writes=False),
    CLEAR := Verb("orset.clear", remove_place, writes=False, bulk=True),
)
TYPE = TypeInfo(NAME, CODE, VERBS, value, plain)

__all__ = [
    "ADD", "CLEAR", "CODE", "DISCARD", "NAME", "REMOVE", "TYPE", "UPDATE", "VERBS", "discard", "members",
    "plain", "value",
]  # fmt: skip
