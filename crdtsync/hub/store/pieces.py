"""Stores a value that is too large for one row in pieces.  A short text, its reference, takes its place.

A reference is `large:1:<id>:<size in bytes>`, with `pii:1:` in front if the value is encrypted.  The value's head is
written first, then its pieces, and only then a row that refers to it, all in one bucket.  So a node that has the
reference has the pieces, and an interrupted write leaves a head by which `runtime/upkeep/pieces.py` finds and removes
the rest.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

from msgspec import Struct

from crdtsync.hub.kit import codec
from crdtsync.hub.store import pii, state
from crdtsync.hub.store.state import Rows
from crdtsync.support.clock import Clock

if TYPE_CHECKING:
    from crdtsync import Bucket

PIECE_BYTES = 256 << 10
ID_DIGITS = 40
PREFIX = "large:1:"
MARK = PREFIX.encode()  # a packed row without it has no reference

_STARTS = (PREFIX, pii.PREFIX + PREFIX)
_FORM = rf"{PREFIX}([0-9a-f]{{{ID_DIGITS}}}):([0-9]{{1,9}})"
_REFERENCE = re.compile(rf"(?:{pii.PREFIX})?{_FORM}")
_PACKED_REFERENCE = re.compile(_FORM.encode())


class Missing(ValueError):
    """The pieces of a value are not in the store."""


class Reference(NamedTuple):
    id: str
    size: int  # of the packed value

    @classmethod
    def to(cls, packed: bytes) -> Reference:
        """Equal values have equal references, so the hub compares and merges them without reading the pieces."""
        return cls(hashlib.sha256(packed).hexdigest()[:ID_DIGITS], len(packed))

    @classmethod
    def unique(cls, packed: bytes, clock: Clock) -> Reference:
        """For a value with a single user, who may remove it."""
        return cls(clock.random.randbytes(ID_DIGITS // 2).hex(), len(packed))

    @classmethod
    def parse(cls, value: Any) -> Reference | None:
        """None for any other value."""
        if type(value) is str and value.startswith(_STARTS) and (match := _REFERENCE.fullmatch(value)):
            return cls(match[1], int(match[2]))
        return None

    def text(self, *, encrypted: bool) -> str:
        """That of an encrypted value starts like one, so it is masked wherever they are."""
        return f"{pii.PREFIX if encrypted else ''}{PREFIX}{self.id}:{self.size}"

    def piece_keys(self) -> list[str]:
        return [f"{state.PIECES}{self.id}/{number}" for number in range(-(-self.size // PIECE_BYTES))]


class Head(Struct, array_like=True):
    """What decides when a value may be removed."""

    size: int
    written: float
    node: str  # that wrote it; empty for a client
    record: str  # a digest of the name of the record for which it was last written


def has_references(values: Mapping[str, Any]) -> bool:
    return any(type(value) is str and value.startswith(_STARTS) for value in values.values())


def ids_in(packed: bytes) -> list[str]:
    """Return the ids of all references anywhere in a packed row."""
    return [id.decode() for id, _ in _PACKED_REFERENCE.findall(packed)]


class Pieces:
    """The large values of one bucket."""

    def __init__(self, rows: Rows, node: str = "") -> None:
        self._rows, self._node, self.clock = rows, node, rows.clock

    def write(self, reference: Reference, packed: bytes, record: str = "") -> None:
        """It writes pieces that are there already too, because another node may be removing them."""
        head = Head(reference.size, self.clock.time(), self._node, state.digest(record))
        self._rows.put(state.HEADS + reference.id, head)
        for number, key in enumerate(reference.piece_keys()):
            self._rows.bucket.lwwregister(key).set(packed[number * PIECE_BYTES : (number + 1) * PIECE_BYTES])

    def has(self, reference: Reference) -> bool:
        return self.head(reference.id) is not None and all(key in self._rows.bucket for key in reference.piece_keys())

    def read(self, value: Any) -> Any:
        """The value that a reference stands for, and any other as it is.  Raises Missing."""
        if (reference := Reference.parse(value)) is None:
            return value
        pieces = []
        for key in reference.piece_keys():
            if (piece := self._rows.bucket.lwwregister(key).value) is None:
                raise Missing(f"The large value {reference.id} is no longer stored. Write it again in its source.")
            pieces.append(piece)
        return codec.unpack(b"".join(pieces))

    def head(self, id: str) -> Head | None:
        row = self._rows.get(state.HEADS + id)
        return None if row is None else Head(*row)

    def heads(self) -> Iterator[tuple[str, Head]]:
        return ((id, Head(*row)) for id, row in self._rows.items(state.HEADS))

    def remove(self, reference: Reference) -> None:
        with self._rows.bucket.batch():
            for key in (*reference.piece_keys(), state.HEADS + reference.id):
                self._rows.delete(key)


def whole_value(bucket: Bucket, value: Any) -> Any:
    """Return a field of a hub's record in full.  `bucket` is the one with the records, on a node or a client.

    A reference to a large value is replaced by that value.  Any other value, and personal data, is returned as it is.
    Raises ValueError if the value was replaced and is no longer stored; read the record again.
    """
    return value if pii.is_sealed(value) else Pieces(Rows(bucket)).read(value)
