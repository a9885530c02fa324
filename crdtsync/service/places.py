"""Decodes Place messages with the same validation as handles, and caches the results."""

from __future__ import annotations

from crdtsync import kernels
from crdtsync.config import ClusterSettings
from crdtsync.datatypes.registry import BY_NAME
from crdtsync.errors import BadRequest, InvalidValue
from crdtsync.rows import keys
from crdtsync.rows.keys import MAP, Place
from crdtsync.transport.pb import data_pb2 as pb

KEPT_MAX = 16_384  # cached places; a full cache is cleared
KEPT_BYTES_MAX = 512  # size of the largest cached place, for 8 MiB in total


class Places:
    """The place cache of one node. A place caches a node's own row key (Place.cell), so nodes cannot share it."""

    def __init__(self, cluster: ClusterSettings) -> None:
        self._depth_max, self._key_max = cluster.depth_max, cluster.key_bytes_max
        self.top = kernels.Places(Place, cluster.key_bytes_max, KEPT_MAX)  # makes top-level places from plain keys
        self._cache: dict[bytes, Place] = {}  # keyed by the serialized message: one lookup instead of three

    def of(self, message: pb.Place) -> Place:
        """Decode a typed place. Raises InvalidKey, BadRequest, or InvalidValue for an unknown type."""
        return self._cache.get(message.SerializeToString()) or self._decode(message)

    def _decode(self, message: pb.Place) -> Place:
        if message.path:
            place = self.inner(message, message.type)
        else:
            place = keys.top(message.key, code_of(message.type), self._key_max)
        if message.ByteSize() <= KEPT_BYTES_MAX:
            if len(self._cache) >= KEPT_MAX:
                self._cache.clear()
            self._cache[message.SerializeToString()] = place
        return place

    def inner(self, message: pb.Place, kind: str) -> Place:
        """Decode a place inside a map."""
        place = keys.top(message.key, MAP, self._key_max)
        *around, last = message.path
        for field in around:
            place = place.inside(field, MAP, self._depth_max, self._key_max)
        return place.inside(last, code_of(kind), self._depth_max, self._key_max)

    def every(self, message: pb.Place) -> Place:
        """Decode an untyped place: everything under a key or in a field."""
        if not message.path:
            return Place(message.key, (), b"", keys.check_name(message.key, "A key", self._key_max) + b"\0", ())
        inner = self.inner(message, "map")
        return Place(inner.name, inner.fields, b"", inner.levels[0], ())


def code_of(kind: str) -> bytes:
    """Return the type byte for a type name. Raises BadRequest or InvalidValue."""
    info = BY_NAME.get(kind)
    if info is not None:
        return info.code
    if not kind:
        raise BadRequest("place.type is not set.", hint=f"Types are {', '.join(sorted(BY_NAME))}.")
    raise InvalidValue(f"There is no type {kind[:64]!r}.", hint=f"Types are {', '.join(sorted(BY_NAME))}.")
