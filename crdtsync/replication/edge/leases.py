"""A server's leases, through which it stands in for its edge nodes in causal stability.

The side file `leases` has names, patterns and expiry times, but no version vectors. After a restart, an edge node
therefore counts as having nothing until it reports again. Losing the file only makes its edge nodes replay.

RULE: a device's vector counts once the server has all of it on disk, so `synced` includes its concurrent writes.
RULE: a member counts `leased` once it covers `synced`, because those writes must arrive before the tombstone goes.
RULE: the `synced` in a pull's last chunk does not count while a device lags, since it has no `leased` beside it.
RULE: a token is never reported lost while a device has a lease on its bucket, since the device may have the events.
"""

from __future__ import annotations

import msgspec

from crdtsync.clocks.hybrid import NOTICEABLE_MS
from crdtsync.clocks.stability import stable
from crdtsync.clocks.vector import Clock, covers
from crdtsync.membership.leases import FILE, Lease
from crdtsync.membership.placement import RESERVED, matches
from crdtsync.replication.store_protocol import ReplicaStore

STUCK_AFTER_MIN = 3600.0  # seconds that even a short lease allows for one transfer, during which nothing is counted
SWEEP_GAP_MAX = 60.0  # seconds between two sweeps, beyond which the server itself was not running


class Standing:
    """What one edge node is known to have on disk of one bucket."""

    __slots__ = ("behind_since", "counted", "stuck", "waiting")

    def __init__(self) -> None:
        self.counted: Clock = {}
        self.waiting: list[Clock] = []  # the oldest and the latest report whose events are not durable here yet
        self.behind_since: float | None = None  # since when it has lacked something, without any progress
        self.stuck = False  # whether that has lasted longer than its lease, so that it no longer delays collection

    def promote(self, synced: Clock) -> None:
        """Count the reports that the server's durable vector covers."""
        while self.waiting and all(synced.get(actor, seq) >= seq for actor, seq in self.waiting[0].items()):
            before, self.counted = self.counted, self.waiting.pop(0)
            if self.counted != before:
                self.behind_since, self.stuck = None, False


class Leases:
    """The leases of one server, indexed by bucket."""

    def __init__(self, store: ReplicaStore) -> None:
        self._store = store
        self._file = store.side_file(FILE, dict[str, Lease])
        self.table: dict[str, Lease] = self._file.read()
        self._saved = dict(self.table)
        self._standings: dict[str, dict[str, Standing]] = {}  # bucket -> edge node; built on first use
        self._swept_at = self._running = 0.0  # monotonic time of the last sweep, and the same without pauses
        self._boot_ms = float("inf")  # wall time less monotonic time, which is constant unless the wall clock jumps

    # -- granting and ending
    def grant(self, name: str, lease: Lease) -> None:
        """Give an edge node a lease, which does not expire until `unlinked` is called."""
        self.table[name] = lease
        for bucket, standings in self._standings.items():
            if _covers_bucket(lease, bucket):
                standings.setdefault(name, Standing())
            else:
                standings.pop(name, None)

    def unlinked(self, name: str, wall_ms: int, actor: int | None = None) -> None:
        """Start the time to expiry, or shorten it if the clock has been set back."""
        lease = self.table.get(name)
        if lease is not None and not 0 < lease.expires_ms <= wall_ms + lease.length_ms:
            self.table[name] = msgspec.structs.replace(lease, expires_ms=wall_ms + lease.length_ms, actor=actor)

    def follow_clock(self, now: float, wall_ms: int) -> None:
        """Move the expiry times along with a wall clock that has been set forward, so that no lease ends early."""
        before, self._boot_ms = self._boot_ms, wall_ms - 1000 * now
        if (jump_ms := self._boot_ms - before) > NOTICEABLE_MS:
            for name, lease in list(self.table.items()):
                if lease.expires_ms:
                    self.table[name] = msgspec.structs.replace(lease, expires_ms=lease.expires_ms + int(jump_ms))

    def note_rescue_files(self, name: str, count: int) -> bool:
        """Record how many rescue files an edge node has. Return whether that is more than before."""
        lease = self.table[name]
        if count != lease.rescue_files:
            self.table[name] = msgspec.structs.replace(lease, rescue_files=count)
        return count > lease.rescue_files

    def extend_expired(self, wall_ms: int) -> None:
        """Start the leases that ran out while the server was down once more. It may have been rolled back."""
        for name, lease in list(self.table.items()):
            if 0 < lease.expires_ms <= wall_ms and not lease.extended:
                self.table[name] = msgspec.structs.replace(lease, expires_ms=0, extended=True)

    def end(self, name: str) -> None:
        """Forget an edge node."""
        if self.table.pop(name, None) is not None:
            for standings in self._standings.values():
                standings.pop(name, None)

    def save(self) -> bool:
        """Write the side file if a lease has changed. Return whether it is up to date."""
        if self.table != self._saved and self._file.write(self.table):
            self._saved = dict(self.table)
        return self.table == self._saved

    # -- stability
    def hear(self, bucket: str, name: str, synced: Clock, writes: bool) -> bool:
        """Note an edge node's durable vector. Return False if it must be heard again, for events that are not here yet.

        RULE: the vector of an edge node that `writes` counts once this server has all of it on disk. The writes that
        it made concurrently with a deletion are then part of the server's own announcement.
        """
        standing, buckets = self._of(bucket).get(name), self._store.buckets
        is_complete = buckets.has(bucket, synced)
        if writes and not is_complete:
            return False
        if standing is not None:
            clock = buckets.clock(bucket)
            full = synced if covers(synced, clock) else buckets.expand(bucket, synced, clock)
            standing.waiting[1:] = [stable([full, clock], clock)]
        return is_complete

    def limit(self, bucket: str, synced: Clock) -> Clock | None:
        """Return the part of the server's durable vector that all its leased edge nodes have; None without any."""
        standings = self._of(bucket) if self.table else {}
        if not standings:
            return None
        durable = dict.fromkeys(self._store.buckets.clock(bucket), 0) | synced
        for standing in standings.values():
            standing.promote(durable)
        return stable([synced, *self._lagging(standings, synced).values()], synced)

    def _lagging(self, standings: dict[str, Standing], synced: Clock) -> dict[str, Clock]:
        return {name: one.counted for name, one in standings.items() if not (one.stuck or covers(one.counted, synced))}

    def note_stuck(self, now: float) -> list[tuple[str, str]]:
        """Stop waiting for edge nodes that stay linked but take nothing. Return the new (name, bucket) pairs."""
        # No device could take anything while the server was suspended, so that time does not count.
        self._running += min(now - self._swept_at, SWEEP_GAP_MAX)
        self._swept_at, now = now, self._running
        found = []
        for bucket, standings in self._standings.items():
            lagging = self._lagging(standings, self._store.buckets.synced_clock(bucket))
            for name, standing in standings.items():
                since = now if standing.behind_since is None else standing.behind_since
                standing.behind_since = since if name in lagging else None
                if name in lagging and now - since > max(self.table[name].length_ms / 1000, STUCK_AFTER_MIN):
                    standing.stuck = True
                    found.append((name, bucket))
        return found

    def any_on(self, bucket: str) -> bool:
        """Return whether some edge node has a lease on a bucket, which need not exist. Any thread may call this."""
        return any(_covers_bucket(lease, bucket) for lease in list(self.table.values()))

    def behind(self) -> dict[str, list[str]]:
        """Return, for each edge node that delays garbage collection, the buckets in which it does."""
        found: dict[str, list[str]] = {}
        for bucket in self._store.buckets.names() if self.table else ():
            for name in self._lagging(self._of(bucket), self._store.buckets.synced_clock(bucket)):
                found.setdefault(name, []).append(bucket)
        return found

    def forget_vectors(self) -> None:
        """Discard what the edge nodes have reported, because this server may no longer have those events."""
        self._standings.clear()

    def _of(self, bucket: str) -> dict[str, Standing]:
        standings = self._standings.get(bucket)
        if standings is None:
            standings = {name: Standing() for name, lease in self.table.items() if _covers_bucket(lease, bucket)}
            if self._store.buckets.clock(bucket):  # otherwise edge nodes could fill the index with invented names
                self._standings[bucket] = standings
        return standings


def _covers_bucket(lease: Lease, bucket: str) -> bool:
    return matches(lease.patterns, bucket) and not bucket.startswith(RESERVED)
