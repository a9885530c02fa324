"""Schedules tombstone garbage collection, and tracks which members delay it."""

from __future__ import annotations

import sys
from typing import Any

from crdtsync.clocks.hybrid import stamp_of_ms
from crdtsync.clocks.stability import Holders
from crdtsync.clocks.vector import covers
from crdtsync.replication import peers as states
from crdtsync.replication.context import Context
from crdtsync.replication.peers import Peer
from crdtsync.replication.store_protocol import GcResult
from crdtsync.replication.sync.lag import Key, LagTracker


class GarbageCollector:
    """Runs garbage collection on each bucket periodically. The store scans rows only if something has changed."""

    def __init__(self, ctx: Context) -> None:
        self.ctx = ctx
        self.collect_at = ctx.now + ctx.jitter(ctx.settings.collect_interval)
        self.results: dict[str, GcResult] = {}  # bucket -> result of the last run
        self.since: dict[tuple[str, str], float] = {}  # (bucket, member) -> when the member began to delay GC
        self.lags = LagTracker()

    def due(self) -> float:
        return self.collect_at

    def tick(self) -> None:
        ctx = self.ctx
        if ctx.now < self.collect_at:
            return
        self.collect_at = ctx.now + ctx.settings.collect_interval
        self._sample_lag()
        if ctx.state != states.MEMBER:
            return
        for bucket in ctx.store.buckets.names():
            if ctx.replica.serves(bucket):
                self._collect(bucket)

    def _collect(self, bucket: str) -> None:
        ctx = self.ctx
        result = self.results[bucket] = ctx.replica.collect(bucket, stamp_of_ms(ctx.wall_ms))
        ctx.counters["rows_collected"] += result.rows
        self._shorten_vectors(bucket)
        self._note_blockers(bucket)

    def _shorten_vectors(self, bucket: str) -> None:
        """Drop retired actors from the vectors kept about peers, which otherwise only grow."""
        ctx = self.ctx
        size, announced = len(ctx.store.buckets.clock(bucket)), ctx.replica.announced.get(bucket, {})
        kept = [(announced, node) for node in announced]
        for peer in ctx.peers.values():
            relayed = [sent for _, sent in peer.link.relayed.values()] if peer.link is not None else []
            kept += [(vectors, bucket) for vectors in (peer.clock, peer.synced, peer.believed, *relayed)]
        for vectors, key in kept:
            if len(vectors.get(key, ())) > size:
                vectors[key] = ctx.store.buckets.shorten(bucket, vectors[key])

    def _note_blockers(self, bucket: str) -> None:
        """Record which members have not yet reported everything that is durable here, and since when."""
        ctx = self.ctx
        synced, announced = ctx.store.buckets.synced_clock(bucket), ctx.replica.announced.get(bucket, {})
        indirect = ctx.intermediaries()  # a summary does not say which of them is late
        others = [name for name in ctx.replica.counted(bucket) if name != ctx.store.node and name not in indirect]
        late = {(bucket, name): ctx.now for name in others if not covers(announced.get(name, {}), synced)}
        self.since = late | {key: at for key, at in self.since.items() if key[0] != bucket or key in late}

    def _sample_lag(self) -> None:
        """Sample the local version vectors and update the lag of every peer and bucket."""
        ctx, frontiers = self.ctx, self.ctx.replica.frontiers
        self.lags.take(ctx.now, {bucket: ctx.store.buckets.clock(bucket) for bucket in ctx.replica.copies()})
        followed: set[Key] = {("peer", node) for node in ctx.peers} | {("frontier", name) for name in frontiers}
        self.lags.keep(followed)
        for peer in ctx.peers.values():
            self.lag_of(peer)
        for bucket in frontiers:
            self.frontier_age(bucket)

    def lag_of(self, peer: Peer) -> float:
        """Return the seconds for which a peer has continuously lacked some local event."""
        holds = self.ctx.interest(peer.node)
        return self.lags.seconds(("peer", peer.node), self.ctx.now, lambda mark: mark.held_by(peer.clock, holds))

    def frontier_age(self, bucket: str) -> float:
        """Return the age in seconds of the oldest event in a bucket that some member may not have on disk."""
        stable = self.ctx.replica.frontiers[bucket]
        return self.lags.seconds(
            ("frontier", bucket), self.ctx.now, lambda mark: covers(stable, mark.clocks.get(bucket, {}))
        )

    def holders_of(self, bucket: str) -> Holders:
        """Return what is known of a bucket's other holders. Any thread that holds the store's lock may call this."""
        ctx = self.ctx
        names = frozenset(ctx.replica.placement().holders(bucket)) - {ctx.store.node}
        peers = [ctx.peers.get(name) for name in names]
        heard_ms = min(map(ctx.clock_passed_ms, names), default=sys.maxsize)
        linked = ((peer.skew_ms, peer.last_announce) for peer in peers if peer is not None and peer.link is not None)
        own_ms = ctx.store.hybrid.offset_ms
        lead_ms = max([0, *(own_ms - skew_ms - (last.clock_offset_ms if last else 0) for skew_ms, last in linked)])
        is_alone = not names and not ctx.replica.leases.any_on(bucket)
        stable = {} if is_alone else ctx.store.buckets.expand(bucket, ctx.replica.frontiers.get(bucket, {}))
        return Holders(names, is_alone, 1000 * heard_ms, 1000 * lead_ms, stable)

    def on_dropped(self, bucket: str) -> None:
        """Discard what is known about a bucket that has been deleted here."""
        for known in (self.results, self.ctx.replica.frontiers, self.ctx.replica.announced):
            known.pop(bucket, None)
        self.since = {key: at for key, at in self.since.items() if key[0] != bucket}

    def reset(self) -> None:
        """Discard all results, because this node is beginning a bootstrap."""
        self.results.clear()
        self.since.clear()
        self.ctx.replica.frontiers.clear()
        self.lags.clear()

    def status(self) -> dict[str, Any]:
        """Return, per bucket, the waiting tombstones, the members they wait for (in seconds) and the frontier's age."""
        waiting: dict[str, Any] = {}
        for bucket, result in self.results.items():
            names = {name: self.ctx.now - since for (b, name), since in self.since.items() if b == bucket}
            waiting[bucket] = {
                "rows_waiting": result.waiting, "rows_in_the_future": result.future,
                "waits_for": names if result.waiting else {},
                "frontier_age": self.frontier_age(bucket) if bucket in self.ctx.replica.frontiers else 0.0,
            }  # fmt: skip
        return waiting
