"""`Caches`: the caches of one node. A bucket is one from the first cache call that names it, until the node stops."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from crdtsync.errors import Overloaded
from crdtsync.handles import cache_calls as calls
from crdtsync.node.cache.cache import Cache
from crdtsync.rows.keys import check_bucket
from crdtsync.storage.cache_keys import PREFIX

if TYPE_CHECKING:
    from crdtsync.node.local import LocalReplica
    from crdtsync.storage.bucket import Bucket

ANSWERS: dict[type, Callable[[Cache, Any], Any]] = {
    calls.Get: Cache.get, calls.Ttl: Cache.ttl, calls.Set: Cache.set, calls.Add: Cache.add, calls.Touch: Cache.touch,
    calls.Increment: Cache.increment, calls.Delete: Cache.delete, calls.DeleteMatching: Cache.delete_matching,
    calls.Move: Cache.move,
}  # fmt: skip


class Caches:
    """Answers cache calls, and is the `Job` that looks after the caches. Thread-safe."""

    def __init__(self, local: LocalReplica) -> None:
        self._local, self._lock = local, local.store.lock
        self._started = local.store.core.hybrid.now()
        self._by_bucket: dict[str, Cache] = {}

    def answer(self, call: calls.CacheCall) -> Any:
        """Run a call, without waiting for the disk. It may be repeated after an error."""
        with self._lock:
            if self._local.refusal is not None or self._local.holdings.checked:
                self._local.read(call.bucket)  # which raises unless the node is open and holds the bucket
            cache = self._by_bucket.get(call.bucket) or self._add(call.bucket)
            answer = ANSWERS[type(call)](cache, call)
            if type(call) not in calls.READS:
                cache.note_in_use()
            return answer

    def _add(self, bucket: str) -> Cache:
        if len(self._by_bucket) >= self._local.config.buckets_max:
            raise Overloaded(f"The node has {len(self._by_bucket):,} caches already.", hint="Raise buckets_max.")
        cache = self._by_bucket[bucket] = Cache(self._local, check_bucket(bucket), self._started)
        self._local.alarm.ring()
        return cache

    def disposable(self, bucket: str) -> tuple[bytes, ...]:
        """Return the prefixes of the keys that may be removed at their deadline, without waiting for other members."""
        return (PREFIX,) if bucket in self._by_bucket else ()

    def status(self) -> dict[str, dict[str, int]]:
        """Return the counters of each cache."""
        with self._lock:
            return {bucket: cache.status() for bucket, cache in sorted(self._by_bucket.items())}

    # -- the job

    def note(self, bucket: Bucket, rowkey: bytes, image: bytes | None) -> None:
        """Do nothing, since a cache has no system rows of its own."""

    def needed(self, bucket: Bucket) -> bool:
        return False

    def run(self, bucket: Bucket) -> float:
        if (cache := self._by_bucket.get(bucket.name)) is None or not self._local.holdings.writable(bucket.name):
            return math.inf
        with self._lock:
            return cache.upkeep()
