"""A replica's store on its own: the work of applying a received delta, without the network."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import crdtsync
from crdtsync.config import Config
from crdtsync.devtools.bench.adapters.base import Adapter
from crdtsync.rows.packed import Delta
from crdtsync.storage.store import Store

CLUSTER = 7
NO_BOUND = 1 << 60
BATCH = 1000  # registers per batch
BUCKET = "default"


class StoreDeltas(Adapter):
    """A store that is filled through a node, then opened directly to produce or apply a delta."""

    title = "crdtsync, the store alone"
    semantics = "replicated CRDT: rows and version vector joined atomically, every byte validated"
    durability = "survives kill -9 when the merge returns; durable_rate includes the sync"
    keeps = "process"
    package = "crdtsync"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self._store: Store | None = None

    @classmethod
    def version(cls) -> str:
        """Return the version of the imported crdtsync."""
        return crdtsync.__version__

    @property
    def store(self) -> Store:
        """The store, opened on first use with the cluster id that both sides share."""
        if self._store is None:
            self._store = Store.open(self.directory / "node", Config())
            self._store.identity.publish(CLUSTER)
        return self._store

    def put_all(self, keys: Sequence[str], value: str) -> None:
        """Set registers through a node, then close the node."""
        with crdtsync.open(self.directory / "node") as node:
            for first in range(0, len(keys), BATCH):
                with node.batch():
                    for key in keys[first : first + BATCH]:
                        node.lwwregister(key).set(value)

    def update(self) -> Delta:
        """Return a delta of all rows, with its version vector."""
        answer = self.store.deltas.read(BUCKET, {}, self.store.config.part_bytes, NO_BOUND)
        assert answer is not None
        return answer

    def merge(self, update: Delta) -> None:
        """Apply a delta: decode and validate its chunks, join the rows, and write the WAL."""
        staged = [self.store.applier.decode(BUCKET, part) for part in update.parts]
        self.store.applier.apply(BUCKET, staged, update.target, update.floor, update.stamp_floor)

    def make_durable(self) -> bool:
        """Sync the WAL."""
        self.store.flush()
        return True

    def fingerprint(self) -> object:
        """Return the digest, which is equal for equal replicas."""
        return self.store.buckets.digest()

    def close(self) -> None:
        """Close the store."""
        if self._store is not None:
            self._store.close()
