"""The buckets of a store: creating, dropping and swapping them, and reading their version vectors."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

import xxhash

from crdtsync.clocks.vector import Clock, covers, join, missing
from crdtsync.datatypes import retirement
from crdtsync.errors import RowDamaged, ValueTooLarge
from crdtsync.kernels import row_dead
from crdtsync.rows.keys import AFTER_SYSTEM, SYSTEM
from crdtsync.storage.actors import PRIVATE
from crdtsync.storage.bucket import HIDDEN, LIVE, Bucket
from crdtsync.storage.core import Core
from crdtsync.storage.error_counter import log
from crdtsync.storage.retired import Retired
from crdtsync.storage.sync.validate import ValidatedChunk
from crdtsync.storage.table.encoding import unflat
from crdtsync.storage.wal import record_types
from crdtsync.storage.wal.record_types import payload

ROWS_EXAMINED = 16  # of a bucket, to see whether it has data


class Catalog:
    """Version vectors here are {actor id: seq}; id 0 is the private actor of a store without a cluster.

    Those returned are short (see `retired`), so test with `has` whether a bucket covers a vector.
    """

    def __init__(self, core: Core) -> None:
        self._core = core
        self._with_data: dict[str, tuple[tuple[int, int, bool], bool]] = {}  # the cache of `_has_data`
        self.on_system: Callable[[Bucket, bytes, bytes | None], None] | None = None  # listens to system rows

    # -- reading

    def names(self) -> list[str]:
        """Return the sorted names of the buckets that were ever written to."""
        with self._core.lock:
            return sorted(name for name, bucket in self._core.named.items() if bucket.clock)

    def clock(self, bucket: str) -> Clock:
        """Return the bucket's version vector. Do not modify it: it is cached, because every message needs it."""
        core = self._core
        with core.lock:
            held = core.named.get(bucket)
            if held is None:
                return {}
            if held.retired.pending:
                self._retired(held)
            cached, private = held.outward, core.actors.ids[PRIVATE]
            if cached is None or cached[0] is not held.clock or cached[1] != private:
                cached = held.outward = (held.clock, private, self._short(held, held.clock))
            return cached[2]

    def complete_clock(self, bucket: str) -> Clock:
        """Return the bucket's version vector with the entries of retired actors."""
        with self._core.lock:
            held = self._core.named.get(bucket)
            return {} if held is None else self._core.actors.to_ids(held.clock)

    def lacks(self, bucket: str, vector: Clock) -> Clock:
        """Return the entries of a vector that the bucket has not reached."""
        with self._core.lock:
            beyond, implied = missing(self.clock(bucket), vector), self.retired(bucket).implied
            return missing(implied, beyond) if beyond and implied else beyond

    def has(self, bucket: str, vector: Clock) -> bool:
        """Return whether the bucket covers a vector."""
        return covers(self.clock(bucket), vector) or not self.lacks(bucket, vector)

    def notified_clock(self, bucket: str) -> Clock:
        """Return the events that listeners have seen. This lags `clock` while an installed snapshot is announced."""
        with self._core.lock:
            held = self._core.named.get(bucket)
            if held is None or held.notified_clock is None:
                return self.clock(bucket)
            return self.shorten(bucket, self._core.actors.to_ids(held.notified_clock))

    def synced_clock(self, bucket: str) -> Clock:
        """Return the events that are durable."""
        with self._core.lock:
            held = self._core.named.get(bucket)
            return {} if held is None else self._short(held, held.synced)

    def floor(self, bucket: str) -> Clock:
        """Return the GC horizon: the joined contexts of all tombstones collected here or by this state's source."""
        with self._core.lock:
            held = self._core.named.get(bucket)
            return {} if held is None or not held.floor else self._short(held, held.floor)

    def stamp_floor(self, bucket: str) -> int:
        """Return the greatest timestamp among the collected register tombstones."""
        held = self._core.named.get(bucket)
        return 0 if held is None else held.stamp_floor

    def damaged(self, bucket: str) -> Sequence[bytes]:
        """Return the keys of quarantined rows. b"" stands for a lost key, which only a full resync can repair."""
        with self._core.lock:
            held = self._core.named.get(bucket)
            return sorted(held.damaged.values()) if held is not None and held.damaged else []

    def row_counts(self, bucket: str) -> dict[str, int]:
        """Return how many rows the bucket has in the row table, and how many of them are tombstones."""
        with self._core.lock:
            held = self._core.named.get(bucket)
            return {"rows": 0 if held is None else held.rows, "dead_rows": 0 if held is None else held.dead}

    def is_empty(self) -> bool:
        """Return whether no bucket has an event or a row."""
        with self._core.lock:
            return not any(bucket.clock or bucket.active.rows or bucket.rows for bucket in self._core.named.values())

    def digest(self) -> int:
        """Return a hash of all buckets, which is equal on converged replicas."""
        with self._core.lock:
            total = 0
            for name, bucket in self._core.named.items():
                held = bucket.digest()
                if held:
                    total += xxhash.xxh3_128_intdigest(name.encode() + b"\0" + held.to_bytes(16, "big"))
            return total % 2**128

    def get(self, name: str, create: bool = False) -> Bucket | None:
        """Return a live bucket. A created one is durable with the next sync. Raises ValueTooLarge, DiskFull."""
        core = self._core
        bucket = core.named.get(name)
        if bucket is None and create:
            core.wal.check_usable()
            with core.lock, core.errors:
                bucket = self.ensure(name)
        return bucket

    # -- limits

    def names_max(self) -> int:
        """Return how many buckets the store may have, including emptied ones."""
        return self._core.config.bucket_names_max

    def check_room(self, name: str) -> None:
        """Raise ValueTooLarge if the bucket is new, and `buckets_max` others have data or no name is left."""
        core, most = self._core, self._core.config.buckets_max
        with core.lock:
            if name in core.named or len(core.named) < most:
                return
            if sum(map(self._has_data, core.named.values())) >= most:
                hint = "Delete all keys of a bucket that is no longer needed, or raise buckets_max."
                raise ValueTooLarge(f"The store has {most} buckets with data, which is its limit.", hint=hint)
            self._check_names()

    def _check_names(self) -> None:
        if (count := len(self._core.named)) >= self.names_max():
            hint = "Raise buckets_max on every node."
            raise ValueTooLarge(f"The store has {count} buckets with the emptied ones, which is its limit.", hint=hint)

    def _has_data(self, bucket: Bucket) -> bool:
        """Return whether a bucket has a live row. With many tombstones, only a checkpoint shows that it has none."""
        state, known = (sum(bucket.clock.values()), bucket.rows, bucket.is_dirty()), self._with_data.get(bucket.name)
        if known is None or known[0] != state:
            rows = bucket.scan(b"", AFTER_SYSTEM, ROWS_EXAMINED, skip_damaged=True)
            found = any(not row_dead(image) for _, image in rows)
            if not found and len(rows) == ROWS_EXAMINED:
                system = sum(not row_dead(image) for _, image in bucket.scan(SYSTEM, skip_damaged=True))
                found = bucket.is_dirty() or bucket.rows - bucket.dead > system
            known = self._with_data[bucket.name] = state, found
        return known[1]

    # -- short vectors

    def retired(self, bucket: str) -> Retired:
        """Return the index of a bucket's retirements. The caller holds the lock."""
        held = self._core.named.get(bucket)
        return Retired() if held is None else self._retired(held)

    def shorten(self, bucket: str, vector: Clock) -> Clock:
        """Return a vector without the entries that its active markers imply; the same object if there are none."""
        with self._core.lock:
            held = self._core.named.get(bucket)
            if held is None or not held.retired.rows:
                return vector
            retired = self._retired(held)
            return retired.shorten(vector) if retired.heads else vector

    def expand(
        self, bucket: str, vector: Clock, wanted: Iterable[int] | None = None, staged: Sequence[ValidatedChunk] = ()
    ) -> Clock:
        """Return a vector with the entries that its markers imply; at least those of the actors `wanted`, or all.

        The retirements are those of the bucket, of its staged snapshot, and of the chunks `staged`.
        """
        core = self._core
        with core.lock:
            held = core.named.get(bucket)
            is_plain = held is not None and not (held.retired.rows or held.pending_repairs or held.damaged)
            if held is not None and is_plain and held.clock.keys() >= set(map(core.actors.index.get, vector)):
                return vector  # no retirement is here, and none is arriving, since its marker would be a new actor
            retired, more = self.retired(bucket), self._arriving(bucket, vector, staged)
            return retired.expand(vector, wanted, more) if retired.rows or more else vector

    def _arriving(self, bucket: str, vector: Clock, staged: Sequence[ValidatedChunk]) -> dict[int, Clock]:
        """Return the retirements that are on their way into a bucket."""
        core, held = self._core, self._core.named.get(bucket)
        rows = [] if held is None else list(held.pending_repairs.items())
        known = {} if held is None or held.damaged else held.clock
        found: dict[int, Clock] = {}
        if any(core.actors.index.get(actor) not in known for actor in vector):  # a new marker is a new actor
            for hidden in core.numbered.values():
                if hidden.state == HIDDEN and hidden.name == bucket:
                    found |= hidden.retired.rows
            rows += [row for chunk in staged if not chunk.ascending or chunk.first < AFTER_SYSTEM for row in chunk.rows]
        return found | retirement.among(rows) if rows else found

    def listed(self, held: Bucket) -> dict[int, int]:
        """Return {index: id} of the actors that the bucket's short vectors can have. The caller holds the lock."""
        return self._retired(held).listed(held.clock, self._core.actors, self._core.own_actor)

    def _retired(self, held: Bucket) -> Retired:
        retired = held.retired
        if retired.pending and retired.activate(held.floor, self._core.actors):
            held.outward = None
        return retired

    def _short(self, held: Bucket, vector: Clock) -> Clock:
        """Convert one of a bucket's own vectors from indexes to ids, without the entries of retired actors."""
        implied = self._retired(held).implied if held.retired.rows else None
        if not vector:
            return {}
        if not implied:
            return self._core.actors.to_ids(vector)
        listed = self.listed(held).items()
        return {actor: seq for index, actor in listed if (seq := vector.get(index, 0)) > implied.get(actor, 0)}

    # -- changing; all of these need the lock

    def ensure(self, name: str) -> Bucket:
        """Return a live bucket, creating it if necessary."""
        return self._core.named.get(name) or self.add(self.new(name, is_copy=True))

    def new(self, name: str, state: int = LIVE, is_copy: bool = False) -> Bucket:
        """Return a bucket with the next number, neither logged nor registered yet. Raises ValueTooLarge.

        A bucket that exists elsewhere (`is_copy`) may turn out to be empty, so only the number of names limits it.
        """
        core = self._core
        if state == LIVE and is_copy:
            self._check_names()
        elif state == LIVE:
            self.check_room(name)
        bucket = self.construct(max(core.numbered, default=0) + 1, name)
        bucket.state = state
        return bucket

    def construct(self, number: int, name: str) -> Bucket:
        """Return a Bucket object that is connected to this store."""
        core = self._core
        bucket = Bucket(number, name, core.lock, core.reader, core.config.cache_bytes_max)
        bucket.on_damage, bucket.on_system = self._quarantined, self._system_row_changed
        return bucket

    def add(self, bucket: Bucket) -> Bucket:
        """Log a new bucket and register it."""
        data = payload(record_types.BUCKET, bucket.number, bucket.name, bucket.state)
        self._core.wal.record(data, lambda: self.register(bucket))
        return bucket

    def register(self, bucket: Bucket) -> None:
        """Add a bucket to the in-memory state only."""
        core = self._core
        core.numbered[bucket.number] = bucket
        bucket.meta_dirty = True
        if bucket.state == LIVE:
            core.named[bucket.name] = bucket
        shares = min(len(core.numbered), core.config.buckets_max)  # of one cache budget; emptied buckets need none
        for held in core.numbered.values() if shares == len(core.numbered) else [bucket]:
            held.cache.resize(core.config.cache_bytes_max // shares)

    def drop(self, bucket: Bucket) -> None:
        """Discard a bucket's memtable. Checkpoints delete its rows from the table."""
        self._core.dirty -= bucket.active.size
        bucket.drop()

    def swap(self, number: int, replaced: int) -> None:
        """Make the hidden bucket `number` live in place of the bucket `replaced` (0: none), in memory only."""
        core = self._core
        old, bucket = core.numbered.get(replaced), core.numbered.get(number)
        if bucket is not None and bucket.staged is not None:
            before = {} if old is None else old.clock
            # The member that began the snapshot may have collected more than the one that ended it.
            floor = join(bucket.floor, unflat(bucket.staged.get("floor", [])))
            if old is not None and "fork" in (old.staged or {}):  # a reader has seen other writes under these dots
                floor = bucket.clock
            if "covered" in bucket.staged:
                core.deletions.note_resync(bucket.name, before, bucket.clock, floor)
            elif "replay" in bucket.staged or not covers(before, floor):  # a replay discards old tombstones
                core.deletions.raise_horizon(bucket.name, floor)
        if old is not None:
            self.drop(old)
        if bucket is not None:
            bucket.state, bucket.staged, bucket.meta_dirty = LIVE, None, True
            if old is not None:  # new writes must stay later than the registers that were collected here
                bucket.stamp_floor = max(bucket.stamp_floor, old.stamp_floor)
            core.named[bucket.name] = bucket

    def inherit_floor(self, bucket: Bucket, floor: Clock) -> None:
        """Call before joining a peer's GC horizon: tombstones that we never held are not in our deletion log."""
        if bucket.state == LIVE and not covers(bucket.clock, floor):
            self._core.deletions.raise_horizon(bucket.name, floor)

    def _system_row_changed(self, bucket: Bucket, rowkey: bytes, image: bytes | None) -> None:
        if self.on_system is not None:
            self.on_system(bucket, rowkey, image)

    def _quarantined(self, bucket: Bucket) -> None:
        self._core.counters["rows_damaged"] += 1
        log.error("%s: a row of bucket %r fails its checksum and was quarantined", self._core.node, bucket.name)


def refuse_damaged(bucket: Bucket) -> None:
    """Raise RowDamaged if the bucket has quarantined rows."""
    if bucket.damaged:
        raise RowDamaged(f"{len(bucket.damaged)} rows of bucket {bucket.name!r} fail their checksums.")
