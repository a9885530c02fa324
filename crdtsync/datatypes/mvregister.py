"""Multi-value register: keeps all concurrently written values, for the application to resolve.

Its value is the list of those values, ordered by their canonical encoding and without duplicates.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from crdtsync.datatypes.typeinfo import TypeInfo
from crdtsync.kernels import BY_VALUES, RowWrite, row_dead, row_payloads
from crdtsync.rows import values
from crdtsync.rows.keys import Place
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import VALUE, Txn, Verb

NAME = "mvregister"
CODE = b"v"

write = RowWrite(BY_VALUES)  # replaces all locally visible values with one, or with none if the payload is None


def resolve(txn: Txn, place: Place, payload: bytes) -> None:
    """Like `write`, but create no event if this is already the only value."""
    image = txn.get(place.prefix)
    if image is None or row_payloads(image) != [payload]:
        write(txn, place, payload)


def clear(txn: Txn, place: Place, nothing: None) -> None:
    """Remove all locally visible values. Creates no event if the register is empty."""
    image = txn.get(place.prefix)
    if image is not None and not row_dead(image):
        write(txn, place, None)


def value(rows: Sequence[Row], skip: int) -> list[Any]:
    """Return the concurrent values."""
    return [values.load(payload) for _, image in rows for payload in dict.fromkeys(row_payloads(image))]


VERBS = (
    SET := Verb("mvregister.set", write, VALUE, fast_path=BY_VALUES, replaces=True),
    RESOLVE := Verb("mvregister.resolve", resolve, VALUE),
    CLEAR := Verb("mvregister.clear", clear, writes=False),
)
TYPE = TypeInfo(NAME, CODE, VERBS, value, value)
