"""One numbered database, which is a bucket: runs work on it under the store's lock."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, TypeVar

from crdtsync.errors import CrdtsyncError, NotDurable
from crdtsync.redis.keyspace import SET, Keyspace
from crdtsync.redis.plain_hashes import PlainHashes
from crdtsync.redis.transaction import Transaction
from crdtsync.rows.keys import place_of

if TYPE_CHECKING:
    from crdtsync.node.node import Node
    from crdtsync.storage.txn import Txn

T = TypeVar("T")


class Database:
    """Only the server's thread uses it."""

    def __init__(self, node: Node, number: int, name: str) -> None:
        self.number, self.name = number, name
        self._bucket, self._local, self._store = node.bucket(name), node.local, node.local.store
        self._start_gate = node.local.start_gate
        limits = node.config.cluster
        self.name_max, self.value_max = limits.key_bytes_max, limits.value_bytes_max
        self.depth_max, self.batch_max = limits.depth_max, limits.batch_bytes_max
        self.plain_hashes = PlainHashes(self._store, name)
        self.witnesses: dict[bytes, bytes] = {}  # see `Keyspace.holds`

    def now_ms(self) -> int:
        """Return the store's time, by which keys expire, in milliseconds since 1970."""
        return self._store.core.hybrid.now_us() // 1000

    def is_shared(self) -> bool:
        """Return whether other nodes can write to the bucket. Needs the store's lock."""
        engine = self._local.engine
        return self._local.config.is_edge or (engine is not None and not engine.gc.holders_of(self.name).is_alone)

    def read(self, work: Callable[[Keyspace], T]) -> T:
        """Run work that only reads. That also succeeds while the node refuses writes. Raises as `LocalReplica.read`."""
        if self._start_gate.is_closed:
            self._start_gate.wait()
        with self._store.lock:
            self._local.read(self.name)
            return work(Keyspace(self, self._store.buckets.get(self.name)))

    def write(self, work: Callable[[Transaction], T]) -> T:
        """Run work atomically. Raises NotDurable if it has taken effect, and any other error only if it has not."""
        if self._start_gate.is_closed:
            self._start_gate.wait()
        is_committed = False

        def note_commit(txn: Txn) -> None:
            nonlocal is_committed
            is_committed = True

        def run(txn: Txn) -> T:
            self._local.check_membership()
            txn.on_commit = note_commit
            transaction = Transaction(self, self._store.buckets.get(self.name), txn)
            result = work(transaction)
            transaction.finish()
            return result

        try:
            return self._local.change(self.name, run)
        except Exception as error:
            if not is_committed:
                raise
            message = error.message if isinstance(error, CrdtsyncError) else f"The write ended with {error!r}."
            raise NotDurable(message, hint="Check the disk and restart the node.") from error

    def stored_set_size(self, head: bytes) -> int:
        """Return the size of a set before the present transaction. The store keeps count for large sets."""
        return self._bucket.count(place_of(head + SET))
