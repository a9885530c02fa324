"""Tells whether a key has changed since it was read, for `transaction` and for WATCH of the Redis listener.

Any write counts, by any caller or from any node, and so does expiry. A caller in this process keeps a `Watch`. Any
other gets a *version*, which is the name of a watch that the node keeps for it.
"""

from __future__ import annotations

import secrets
from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import count
from typing import TYPE_CHECKING, NamedTuple

from crdtsync.datatypes import expiry
from crdtsync.errors import Conflict
from crdtsync.kernels import row_dead
from crdtsync.rows.txn import first_live
from crdtsync.storage.deadlines import Unexpired
from crdtsync.support.clock import monotonic

if TYPE_CHECKING:
    from crdtsync.storage.store import Store

VERSION_KEPT = 60.0  # s after it was last asked for
VERSIONS_MAX = 100_000
Start = tuple[str, bytes]  # a bucket, and the start of some row keys in it


@dataclass(slots=True, eq=False)
class Watch:
    """The watch of one key."""

    starts: list[Start]  # of the key's rows and deadlines; empty once the watch has ended
    on_change: Callable[[], None] | None  # is called at the first change, by the thread that makes it
    leftovers: tuple[bytes, ...] = ()  # removing rows that start with one of these is no change
    expires_at: int = expiry.NEVER  # when the key or a field does, in microseconds since 1970


class _Version(NamedTuple):
    name: str
    watch: Watch
    until: float


class Watches:
    """Listens to the store only while a key is watched, since a listener slows down every write. Uses its lock."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._watches: dict[Start, dict[Watch, None]] = {}  # the oldest first
        self._versions: OrderedDict[tuple[str, str], _Version] = OrderedDict()  # by bucket and key
        self._numbers = count(secrets.randbits(64))  # for their names, which must differ after a restart

    def begin(self, name: str, head: bytes, now_us: int, on_change: Callable[[], None] | None = None) -> Watch:
        """Watch the key whose rows start with `head`, as a reader sees it at `now_us`. Needs the store's lock."""
        watch, bucket = Watch([(name, head)], on_change), self._store.buckets.get(name)
        scopes = {} if bucket is None else bucket.expiring.get(head[:-1].decode(), {})
        # The background removal of expired rows and of former deadlines changes nothing that a reader sees.
        watch.leftovers = (expiry.HEAD + head,)
        if bucket is not None and scopes:
            times = {scope: bucket.deadlines.first_of([scope]) for scope in scopes}
            expired = [scope for scope, at in times.items() if at <= now_us]
            untimed = [head] if times.get(head, expiry.NEVER) == expiry.NEVER else expired
            watch.leftovers = (*expired, *(expiry.HEAD + scope for scope in untimed))
            if head in expired or first_live(Unexpired(bucket, now_us), head) is None:
                return self._add(watch)  # the deadlines of an empty key do not matter
            watch.expires_at = min((at for at in times.values() if at > now_us), default=expiry.NEVER)
        watch.starts.append((name, expiry.HEAD + head))
        return self._add(watch)

    def _add(self, watch: Watch) -> Watch:
        if not self._watches:
            self._store.core.on_change.append(self._note)
        for start in watch.starts:
            self._watches.setdefault(start, {})[watch] = None
        return watch

    def is_unchanged(self, watch: Watch) -> bool:
        """Needs the store's lock. Expiry counts as a change, even before the rows are removed."""
        return bool(watch.starts) and self._store.core.hybrid.now_us() < watch.expires_at

    def end(self, watch: Watch) -> None:
        """Stop watching, unless that has happened."""
        with self._store.lock:
            starts, watch.starts = watch.starts, []
            for start in starts:
                del self._watches[start][watch]
                if not self._watches[start]:
                    del self._watches[start]
            if starts and not self._watches:
                self._store.core.on_change.remove(self._note)

    def version(self, bucket: str, key: str) -> str:
        """Return a key's version, which is the same for all callers until the key changes. Needs the store's lock."""
        name, watch, _ = self._versions.pop((bucket, key), None) or ("", Watch([], None), 0)
        if not self.is_unchanged(watch):
            self.end(watch)
            name = f"{next(self._numbers) % 2**64:016x}"
            watch = self.begin(bucket, key.encode() + b"\0", self._store.core.hybrid.now_us())
        self._versions[bucket, key] = _Version(name, watch, monotonic() + VERSION_KEPT)
        self._forget_old_versions()
        return name

    def check(self, bucket: str, key: str, version: str) -> None:
        """Raise Conflict unless the key still has this version. Needs the store's lock."""
        known = self._versions.get((bucket, key))
        if known is None:
            raise Conflict(
                f"The node cannot tell whether {key!r} has changed: it was read over {VERSION_KEPT:g} s ago, before a "
                "restart or at another node."
            )
        if known.name != version or not self.is_unchanged(known.watch):
            error = Conflict(f"The key {key!r} has changed since it was read.")
            self._store.counters[error.counter] += 1
            error.counted = True  # and not logged, since it is ordinary among busy workers
            raise error

    def _forget_old_versions(self) -> None:
        versions = self._versions
        while versions and (len(versions) > VERSIONS_MAX or next(iter(versions.values())).until < monotonic()):
            self.end(versions.popitem(last=False)[1].watch)

    def _note(self, bucket: str, rowkeys: Sequence[bytes], is_local: bool) -> None:
        for rowkey in rowkeys:
            end = rowkey.find(0, len(expiry.HEAD) if rowkey.startswith(expiry.HEAD) else 0) + 1
            if watches := self._watches.get((bucket, rowkey[:end])):
                for watch in tuple(watches):
                    if not (rowkey.startswith(watch.leftovers) and self._is_removed(bucket, rowkey)):
                        self.end(watch)
                        if watch.on_change is not None:
                            watch.on_change()
        if self._versions:
            self._forget_old_versions()

    def _is_removed(self, name: str, rowkey: bytes) -> bool:
        bucket = self._store.buckets.get(name)
        return bucket is None or (image := bucket.peek(rowkey)) is None or row_dead(image)
