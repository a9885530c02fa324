"""Keeps the scripts that clients have sent. Clients send a script again when they get NOSCRIPT."""

from __future__ import annotations

from collections import OrderedDict
from hashlib import sha1

from crdtsync.redis.limits import SCRIPT_CACHE_BYTES_MAX

ENTRY_OVERHEAD = 300  # bytes


def digest_of(data: bytes) -> bytes:
    return sha1(data, usedforsecurity=False).hexdigest().encode()


class ScriptCache:
    """When it is full, it forgets the script that has been unused for longest."""

    def __init__(self) -> None:
        self._sources: OrderedDict[bytes, bytes] = OrderedDict()
        self._size = 0

    def get(self, digest: bytes) -> bytes | None:
        if (source := self._sources.get(digest)) is not None:
            self._sources.move_to_end(digest)
        return source

    def add(self, digest: bytes, source: bytes) -> None:
        if self.get(digest) is None:
            self._sources[digest] = source
            self._size += len(source) + ENTRY_OVERHEAD
        while self._size > SCRIPT_CACHE_BYTES_MAX:
            self._size -= len(self._sources.popitem(last=False)[1]) + ENTRY_OVERHEAD

    def clear(self) -> None:
        self._sources.clear()
        self._size = 0
