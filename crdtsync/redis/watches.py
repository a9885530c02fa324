"""The keys that connections watch. A change of one, by any client or from any node, fails its watchers' next EXEC."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from crdtsync.datatypes import expiry
from crdtsync.kernels import row_dead
from crdtsync.redis.database import Database
from crdtsync.redis.limits import WATCHED_MAX
from crdtsync.redis.replies import ErrorReply

if TYPE_CHECKING:
    from crdtsync.storage.store import Store


class Watch:
    """It holds the keys that one connection watches."""

    def __init__(self, on_break: Callable[[], None] = lambda: None) -> None:
        self.on_break = on_break  # is called at the first change, by the thread that makes it
        self.existed: dict[tuple[Database, bytes], bool] = {}  # by database and key
        self.starts: list[tuple[str, bytes]] = []  # of the row keys that belong to them, by bucket
        self.is_broken = False


class Watches:
    """Listens to the store only while a key is watched, since a listener slows down every write. Uses its lock."""

    def __init__(self, store: Store) -> None:
        self._store = store
        # By bucket and start of a row key, the watches with their `leftovers`, the oldest first.
        self._watches: dict[tuple[str, bytes], dict[Watch, tuple[bytes, ...]]] = {}

    def add(
        self, watch: Watch, database: Database, key: bytes, head: bytes, exists: bool, leftovers: tuple[bytes, ...]
    ) -> None:
        """Begin to watch a key. Removing rows that start with one of `leftovers` is no change. Raises ErrorReply."""
        if (database, key) in watch.existed:
            return
        if len(watch.existed) >= WATCHED_MAX:
            raise ErrorReply(f"a connection may watch {WATCHED_MAX:,} keys")
        watch.existed[database, key] = exists
        if not self._watches:
            self._store.core.on_change.append(self._note)
        for start in (head, expiry.HEAD + head) if exists else (head,):  # an empty key may have a deadline left over
            watch.starts.append((database.name, start))
            self._watches.setdefault(watch.starts[-1], {})[watch] = leftovers

    def end(self, watch: Watch) -> None:
        """Stop watching, and reset `watch`."""
        if not watch.starts:
            return
        with self._store.lock:
            for start in watch.starts:
                del self._watches[start][watch]
                if not self._watches[start]:
                    del self._watches[start]
            if not self._watches:
                self._store.core.on_change.remove(self._note)
            watch.existed, watch.starts, watch.is_broken = {}, [], False

    def _note(self, bucket: str, rowkeys: Sequence[bytes], is_local: bool) -> None:
        for rowkey in rowkeys:
            end = rowkey.find(0, len(expiry.HEAD) if rowkey.startswith(expiry.HEAD) else 0) + 1
            if watches := self._watches.get((bucket, rowkey[:end])):
                for watch, leftovers in watches.items():
                    if not (watch.is_broken or (rowkey.startswith(leftovers) and self._is_removed(bucket, rowkey))):
                        watch.is_broken = True
                        watch.on_break()

    def _is_removed(self, name: str, rowkey: bytes) -> bool:
        bucket = self._store.buckets.get(name)
        return bucket is None or (image := bucket.peek(rowkey)) is None or row_dead(image)
