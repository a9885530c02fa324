"""Encodes and stores the facts about one database.  A fact is written only when it has changed."""

from __future__ import annotations

import zlib
from collections.abc import Iterable
from typing import Any, NamedTuple

import msgspec
import xxhash
from msgspec import Struct

from crdtsync.hub.kit.rights import Role, Roles
from crdtsync.hub.store import state
from crdtsync.hub.store.pieces import PIECE_BYTES
from crdtsync.hub.store.state import State

DESCRIBED = state.ROOT + "described/"  # + system/key of a fact: its `_Head`.  + /number: its further pieces
INDEX = "index"
STAMP = "stamp"  # the digest of the index, which is cheaper to read


class Index(Struct):
    """It lists the facts that were true of a schema at one moment."""

    digests: dict[str, str] = {}  # by key
    looks: int = 0  # the system's `Holds.looks` from before that moment
    copies: list[str] = []  # the systems for which the tables' rows were examined


class _Head(NamedTuple):
    digest: str = ""
    pieces: int = 0
    first_piece: bytes = b""


def key_of(topic: str, name: str = "") -> str:
    return f"{topic}-{state.short_digest(name)}" if name else topic


def digest_of(packed: bytes) -> str:
    return xxhash.xxh3_64_hexdigest(packed)


def encode(value: object) -> bytes:
    """Equal values get equal bytes.  Every object of a schema refers to all roles, so those are encoded only once."""
    roles: dict[int, Roles] = {}

    def place_of(found: Roles) -> int:
        roles[id(found)] = found
        return list(roles).index(id(found))

    body = msgspec.Raw(msgspec.msgpack.encode(value, enc_hook=place_of, order="deterministic"))
    return msgspec.msgpack.encode(([each.data for each in roles.values()], body), order="deterministic")


def decode(packed: bytes, kind: Any) -> Any:
    found, body = msgspec.msgpack.decode(packed, type=tuple[list[dict[str, Role]], msgspec.Raw])
    roles = [Roles(each) for each in found]
    return msgspec.msgpack.decode(body, type=kind, strict=False, dec_hook=lambda _, place: roles[place])


class Facts:
    def __init__(self, store: State, system: str) -> None:
        self._rows, self.prefix = store.rows, f"{DESCRIBED}{system}/"

    def _head(self, key: str) -> _Head:
        return _Head(*self._rows.get(self.prefix + key, ()))

    def _piece_keys(self, key: str, count: int) -> list[str]:
        return [f"{self.prefix}{key}/{number}" for number in range(1, count)]

    def digest(self, key: str) -> str:
        """Return an empty string if there is no such fact."""
        return self._head(key).digest

    def get(self, key: str) -> bytes | None:
        """Return None if there is no such fact, or if only some of its new pieces have arrived."""
        head = self._head(key)
        pieces = [head.first_piece, *(self._rows.get(each, b"") for each in self._piece_keys(key, head.pieces))]
        try:
            return zlib.decompress(b"".join(pieces))
        except zlib.error:
            return None

    def put(self, key: str, packed: bytes) -> None:
        before, digest = self._head(key), digest_of(packed)
        if before.digest == digest:
            return
        small = zlib.compress(packed, 1)
        first, *others = (small[start : start + PIECE_BYTES] for start in range(0, len(small), PIECE_BYTES))
        self.delete([key] if before.pieces > 1 else [])
        for name, piece in zip(self._piece_keys(key, len(others) + 1), others, strict=True):
            self._rows.put(name, piece)
        self._rows.put(self.prefix + key, _Head(digest, len(others) + 1, first))

    def delete(self, keys: Iterable[str]) -> None:
        for key in keys:
            self._rows.delete_all([self.prefix + key, *self._piece_keys(key, self._head(key).pieces)])

    @property
    def stamp(self) -> str:
        """It changes with the index, and is empty before the first."""
        return str(self._rows.get(self.prefix + STAMP, ""))

    def index(self) -> Index | None:
        return decode(packed, Index) if (packed := self.get(INDEX)) else None

    def put_index(self, index: Index) -> None:
        """Store it, and remove the facts that only the former one has listed."""
        before, packed = self.index() or Index(), encode(index)
        self.put(INDEX, packed)
        if self.stamp != digest_of(packed):
            self._rows.put(self.prefix + STAMP, digest_of(packed))
        self.delete(sorted(before.digests.keys() - index.digests.keys()))
