"""Decodes Place messages with the same validation as handles."""

from __future__ import annotations

from typing import cast

from crdtsync import kernels
from crdtsync.config import ClusterSettings
from crdtsync.datatypes.registry import BY_NAME
from crdtsync.errors import BadRequest, InvalidValue, InvariantViolated
from crdtsync.rows import keys
from crdtsync.rows.keys import MAP, Place
from crdtsync.transport.pb import data_pb2 as pb

KEPT_MAX = 512  # cached places; more would cost more in misses of the processor's cache than they save


class Places:
    """The place cache of one node. A place caches a node's own row key (Place.cell), so nodes cannot share it."""

    def __init__(self, cluster: ClusterSettings) -> None:
        self._depth_max, self._key_max = cluster.depth_max, cluster.key_bytes_max
        self.cache = kernels.Places(Place, cluster.key_bytes_max, KEPT_MAX)

    def of(self, message: pb.Place) -> Place:
        """Decode a typed place. Raises InvalidKey, BadRequest, or InvalidValue for an unknown type."""
        return self._with_code(message, code_of(message.type))

    def every(self, message: pb.Place) -> Place:
        """Decode an untyped place: everything under a key or in a field."""
        return self._with_code(message, b"")

    def any(self, message: pb.Place) -> Place:
        """Decode a place that may have a type."""
        return self._with_code(message, code_of(kind) if (kind := message.type) else b"")

    def _with_code(self, message: pb.Place, code: bytes) -> Place:
        if (found := self.cache.at(message.key, message.path, code, self._depth_max)) is not None:
            return cast("Place", found)
        place = keys.top(message.key, MAP, self._key_max)  # one of these steps says what is wrong
        for field in message.path:
            place = place.inside(field, MAP, self._depth_max, self._key_max)
        raise InvariantViolated(f"The kernels have refused a valid place in {place.name!r}.")


def no_type() -> BadRequest:
    """Return the error for a place that needs a type and has none."""
    return BadRequest("place.type is not set.", hint=f"Types are {', '.join(sorted(BY_NAME))}.")


def code_of(kind: str) -> bytes:
    """Return the type byte for a type name. Raises BadRequest or InvalidValue."""
    info = BY_NAME.get(kind)
    if info is not None:
        return info.code
    if not kind:
        raise no_type()
    raise InvalidValue(f"There is no type {kind[:64]!r}.", hint=f"Types are {', '.join(sorted(BY_NAME))}.")
