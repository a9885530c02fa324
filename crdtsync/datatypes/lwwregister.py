"""Last-writer-wins register: among concurrent writes, the one with the greatest (timestamp, actor) wins.

A register set to None holds None, whereas a cleared one holds nothing. Setting the current value again is a write.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from crdtsync.datatypes.typeinfo import TypeInfo
from crdtsync.kernels import BY_VALUE, RowWrite, row_dead, row_latest
from crdtsync.rows import values
from crdtsync.rows.keys import Place
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import ARGUMENTS, VALUE, Txn, Verb, arguments_of

NAME = "lwwregister"
CODE = b"l"

# Stores a value with a timestamp later than that of the value it replaces. A payload of None deletes.
write = RowWrite(BY_VALUE)


def compare_and_set(txn: Txn, place: Place, arguments: list[bytes]) -> bool:
    """Write `new` if the value equals `expected`, and return whether it did. An empty register equals None."""
    expected, _ = arguments_of(arguments, "expected", "new")
    image = txn.get(place.prefix)
    if value([] if image is None else [(place.prefix, image)], 0) != expected:
        return False
    write(txn, place, arguments[1])
    return True


def clear(txn: Txn, place: Place, nothing: None) -> None:
    """Delete the value. Creates no event if the register is empty."""
    image = txn.get(place.prefix)
    if image is not None and not row_dead(image):
        write(txn, place, None)


def value(rows: Sequence[Row], skip: int) -> Any:
    """Return the value, or None if the register is empty."""
    for _, image in rows:
        payload = row_latest(image)[3]
        return None if payload is None else values.load(payload)
    return None


VERBS = (
    SET := Verb("lwwregister.set", write, VALUE, fast_path=BY_VALUE, replaces=True),
    COMPARE_AND_SET := Verb("lwwregister.compare_and_set", compare_and_set, ARGUMENTS, returns=True),
    CLEAR := Verb("lwwregister.clear", clear, writes=False),
)
TYPE = TypeInfo(NAME, CODE, VERBS, value, value)
