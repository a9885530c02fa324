"""The reads that all edge sessions of one node share.

Devices with the same version vector get the same push from one read. A delta that needs several pages is read once, in
time slices, and cached for a while. The cache only saves work: any page can be served without it.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Hashable

from crdtsync.clocks.vector import Clock, covers
from crdtsync.replication.context import NEVER, Context
from crdtsync.replication.store_protocol import Delta, SortedDelta

PUSH_BYTES = 32 * 1024  # rows in one push; a larger delta is offered instead
CACHED_FOR = 30.0  # seconds after its last use for which a large delta is kept, and its age limit for new transfers
READS_MAX = 64  # large deltas that are cached or waiting to be read
SLICE_PAUSE = 0.0002  # seconds between time slices, to let other threads run

Key = tuple[str, frozenset[tuple[int, int]]]


class LargeRead:
    """One large delta, from the start of its read until it leaves the cache."""

    def __init__(self, slices: Generator[None, None, SortedDelta | None], now: float) -> None:
        self.slices: Generator[None, None, SortedDelta | None] | None = slices  # None once it has been read
        self.delta: SortedDelta | None = None  # stays None if it exceeds transfer_bytes_max
        self.waiting: dict[Hashable, Callable[[], None]] = {}  # called when it has been read
        self.read_at = self.used_at = now


class Reads:
    """Reads deltas for the sessions, and makes them durable before they leave."""

    def __init__(self, ctx: Context) -> None:
        self.ctx = ctx
        self._pushes: dict[Key, Delta | None] = {}
        self._large: dict[Key, LargeRead] = {}  # least recently used first
        self._slice_at = NEVER
        self._persisted: object = None  # the list of effects that already has a Persist

    def persist(self, bucket: str) -> bool:
        """Make a bucket durable before the messages that follow. Return whether it is already."""
        ctx = self.ctx
        if covers(ctx.store.buckets.synced_clock(bucket), ctx.store.buckets.clock(bucket)):
            return True
        if self._persisted is not ctx.effects:  # effects are carried out after all these reads, so one sync is enough
            self._persisted = ctx.effects
            ctx.persist()
        return False

    def push(self, bucket: str, base: Clock) -> Delta | None:
        """Return the delta for `base` if it fits a push. Results are shared until `end_batch`."""
        key, settings = (bucket, frozenset(base.items())), self.ctx.settings
        if key not in self._pushes:
            limit = min(PUSH_BYTES, settings.part_bytes)
            self._pushes[key] = self.ctx.store.deltas.read(bucket, base, settings.part_bytes, limit)
        return self._pushes[key]

    def end_batch(self) -> None:
        """Forget the shared pushes."""
        self._pushes.clear()

    def large(self, bucket: str, since: Clock, upto: Clock) -> LargeRead | None:
        """Return the read of the delta for `since` from a state that covers `upto`; None if too many are waiting."""
        ctx, key = self.ctx, (bucket, frozenset(since.items()))
        read = self._large.pop(key, None)
        if read is None or not self._is_usable(read, bucket, upto):
            if not self._make_room():
                return None
            read = LargeRead(ctx.store.deltas.read_sorted(bucket, since, ctx.settings.transfer_bytes_max), ctx.now)
            self._slice_at = min(self._slice_at, ctx.now)
        self._large[key], read.used_at = read, ctx.now
        return read

    def _is_usable(self, read: LargeRead, bucket: str, upto: Clock) -> bool:
        replica = self.ctx.replica
        if read.slices is not None or read.delta is None:
            return True
        if not replica.has(bucket, read.delta.target):  # the bucket has been replaced
            return False
        return replica.implies(bucket, read.delta.target, upto) if upto else self.ctx.now < read.read_at + CACHED_FOR

    def _make_room(self) -> bool:
        """Evict the least recently used deltas. Return whether another read may wait."""
        size = sum(read.delta.bytes for read in self._large.values() if read.delta is not None)
        for key, read in list(self._large.items()):
            if read.slices is None and (len(self._large) >= READS_MAX or size > self.ctx.settings.served_bytes_max):
                size -= 0 if read.delta is None else read.delta.bytes
                del self._large[key]
        return len(self._large) < READS_MAX

    def expire(self) -> None:
        """Drop the deltas that have not been used for a while."""
        since = self.ctx.now - CACHED_FOR
        self._large = {key: one for key, one in self._large.items() if one.slices is not None or one.used_at > since}

    def forget(self, bucket: str) -> None:
        """Drop the deltas of a bucket whose rows have been replaced."""
        for key in [key for key in self._large if key[0] == bucket]:
            slices = self._large.pop(key).slices
            if slices is not None:
                slices.close()

    def due(self) -> float:
        return self._slice_at

    def tick(self) -> None:
        """Read for one time slice. Only one delta is read at a time, as a read needs more memory than its result."""
        now = self.ctx.now
        if now < self._slice_at:
            return
        waiting = [(read.read_at, key, read) for key, read in self._large.items() if read.slices is not None]
        self._slice_at = now + SLICE_PAUSE if waiting else NEVER
        if not waiting:
            return
        _, key, read = min(waiting, key=lambda one: one[0])
        assert read.slices is not None
        try:
            next(read.slices)
        except StopIteration as end:
            read.slices, read.delta, read.read_at, read.used_at = None, end.value, now, now
            while read.waiting:
                read.waiting.popitem()[1]()
            self._make_room()
        except BaseException:
            del self._large[key]  # its receivers will ask again
            raise
