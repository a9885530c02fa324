"""The rule that a map field has one type: writing another type to a visible field raises FieldTypeError.

A field is visible while it has a live row. Concurrent writes on two nodes can still give a field two types. Both are
then kept, and both remain writable.
"""

from __future__ import annotations

from crdtsync.datatypes import lwwregister
from crdtsync.datatypes.record import is_placeholder
from crdtsync.datatypes.registry import TYPES
from crdtsync.errors import FieldTypeError
from crdtsync.kernels import row_dead
from crdtsync.rows.keys import MAP, Place, after_object
from crdtsync.rows.txn import Txn, first_live, remove_if_live

WITNESSES_MAX = 16_384  # cache size; the cache is cleared when it is full


class FieldGuard:
    """Checks the types of the fields that enclose an object.

    For each field that passed, the guard caches one live row, the witness. While that row is live, the field is visible
    with its type, so checking a hot field costs one read.
    """

    def __init__(self) -> None:
        self._witness: dict[bytes, bytes] = {}

    def check(self, txn: Txn, place: Place) -> None:
        """Raise FieldTypeError if a field on the path to `place` is visible with other types only."""
        witness = self._witness.get(place.prefix)
        if witness is not None and _is_live(txn, witness):
            return
        code = place.code
        for level in place.levels:
            witness = _visible(txn, level, code)
            if witness is not None:
                # An inner field's rows also belong to the enclosing fields, so those are visible as maps.
                if level is place.levels[0]:
                    self._remember(place.prefix, witness)
                return
            code = MAP

    def _remember(self, prefix: bytes, witness: bytes) -> None:
        if len(self._witness) >= WITNESSES_MAX:
            self._witness.clear()
        self._witness[prefix] = witness


def _is_live(txn: Txn, rowkey: bytes) -> bool:
    image = txn.get(rowkey)
    return image is not None and not row_dead(image)


def _visible(txn: Txn, level: bytes, code: bytes) -> bytes | None:
    """Return the key of a live row of type `code` in the field `level`, or None if the field is not visible.

    Raises FieldTypeError if the field holds only other types.
    """
    other, after = b"", b""
    while (rowkey := first_live(txn, level, after)) is not None:
        kind = rowkey[len(level) : len(level) + 1]
        if kind == code:
            return rowkey
        if code == MAP and kind == lwwregister.CODE and is_placeholder(txn.get(rowkey)):
            remove_if_live(txn, rowkey)
        else:
            other = kind
        after = after_object(level + kind)  # one live row per type is enough
    if other:
        name = level[:-1].decode().replace("\0m", " / ")
        raise FieldTypeError(
            f"The field {name!r} holds a {TYPES[other].name}; it cannot hold a {TYPES[code].name} too."
        )
    return None
