"""One numbered database, which is a bucket: its limits, and what the listener remembers about its keys."""

from __future__ import annotations

from typing import TYPE_CHECKING

from crdtsync.datatypes import large_strings, orset
from crdtsync.redis.census import Census
from crdtsync.redis.claims import Claims
from crdtsync.redis.indexes import Indexes
from crdtsync.redis.plain_hashes import PlainHashes
from crdtsync.rows.keys import place_of

if TYPE_CHECKING:
    from crdtsync.node.node import Node


class Database:
    """Only the server's thread uses it."""

    def __init__(self, node: Node, number: int, name: str) -> None:
        self.number, self.name = number, name
        self._bucket, self.local, self.store = node.bucket(name), node.local, node.local.store
        limits = node.config.cluster
        self.name_max, self.value_max = limits.key_bytes_max, limits.value_bytes_max
        self.depth_max, self.batch_max = limits.depth_max, limits.batch_bytes_max
        self.string_max = large_strings.data_bytes_max(self.value_max)
        self.census = Census()
        self.plain_hashes = PlainHashes(self.store, name)
        self.indexes = Indexes(self.store, name)
        self.claims = Claims(self.store, name, node.name)
        self.witnesses: dict[bytes, bytes] = {}  # see `Keyspace.holds`

    def now_ms(self) -> int:
        """Return the store's time, by which keys expire, in milliseconds since 1970."""
        return self.store.core.hybrid.now_us() // 1000

    def is_shared(self) -> bool:
        """Return whether other nodes can write to the bucket. Needs the store's lock."""
        engine = self.local.engine
        return self.local.config.is_edge or (engine is not None and not engine.gc.holders_of(self.name).is_alone)

    def stored_set_size(self, head: bytes) -> int:
        """Return the size of a set before the present transaction. The store keeps count for large sets."""
        return self._bucket.count(place_of(head + orset.CODE))
