"""The engine's status report as plain values, for `status()` and the metrics."""

from __future__ import annotations

from typing import Any

from crdtsync.clocks.hybrid import SKEW_ALARM
from crdtsync.clocks.vector import missing
from crdtsync.membership.placement import ABSENT
from crdtsync.membership.records import missing_features
from crdtsync.replication.cluster.auto_evict import AutoEviction
from crdtsync.replication.cluster.bootstrap import Bootstrap
from crdtsync.replication.cluster.founding import Founding
from crdtsync.replication.context import Context
from crdtsync.replication.gc import GarbageCollector
from crdtsync.replication.messages import Clock
from crdtsync.replication.peers import Peer
from crdtsync.replication.sync.transfers import Transfers


def snapshot(
    ctx: Context, transfers: Transfers, gc: GarbageCollector, bootstrap: Bootstrap, auto_eviction: AutoEviction,
    founding: Founding,
) -> dict[str, Any]:  # fmt: skip
    """Return the current state of members, peers, transfers, garbage collection and corrupt rows."""
    store, indirect = ctx.store, ctx.intermediaries()
    lacking = missing_features(store.identity.members().values(), store.identity.features, store.node)
    return {
        "node": store.node, "state": ctx.state, "cluster": store.identity.cluster(), "start": store.identity.start,
        "address": ctx.address, "sponsor": bootstrap.sponsor, "buckets_to_take": sorted(bootstrap.pending),
        "bootstrap": founding.report(),
        "members": {
            record.node: {"state": record.state, "epoch": record.epoch, "address": record.address}
            | {"missing_features": sorted(lacking.get(record.node, ()))}
            | auto_eviction.status(record.node, is_reached=record.node in indirect)
            for record in sorted(store.identity.members().values(), key=lambda record: record.node)
        },
        "peers": _peers(ctx, gc),
        "reachable": ctx.reachable(),
        "collection": gc.status(),
        "transfers": {
            "in": [
                {"bucket": bucket, "from": asked.peer.node, "parts": asked.expected, "long": asked.scan,
                 "bytes": asked.incoming.bytes, "seconds": ctx.now - asked.began}
                for bucket, asked in transfers.asked.items()
            ],
            "out": [
                {"bucket": served.bucket, "to": served.peer.node, "parts": served.parts}
                for served in transfers.served.values()
            ],
        },
        "damaged": {bucket: len(rows) for bucket in store.buckets.names() if (rows := store.buckets.damaged(bucket))},
        "lateness": ctx.lateness.worst,
        "counters": dict(sorted(ctx.counters.items())),
    }  # fmt: skip


def _peers(ctx: Context, gc: GarbageCollector) -> dict[str, Any]:
    """Describe each peer. One that is reached `through` another has the figures of the link to that one."""
    peers = {node: _peer(ctx, peer) | {"lag_seconds": gc.lag_of(peer)} for node, peer in ctx.peers.items()}
    for node, peer in ctx.intermediaries().items():
        peers[node] = peers[peer.node] | {"through": peer.node, "skew": 0.0, "skew_alarm": False}
    return dict(sorted(peers.items()))


def _peer(ctx: Context, peer: Peer) -> dict[str, Any]:
    store = ctx.store
    holds, known = ctx.interest(peer.node), sorted({*store.buckets.names(), *peer.clock})
    buckets = [bucket for bucket in known if ctx.replica.access(bucket) != ABSENT and (holds is None or holds(bucket))]
    lag = {bucket: events(missing(peer.clock.get(bucket, {}), c), peer.clock.get(bucket, {})) for bucket in buckets
           if (c := store.buckets.clock(bucket))}  # fmt: skip
    behind = {bucket: events(store.buckets.lacks(bucket, c), store.buckets.clock(bucket)) for bucket in buckets
              if (c := peer.clock.get(bucket, {}))}  # fmt: skip
    linked = peer.link is not None
    phi = ctx.phi(peer) if linked else None
    state = "down" if phi is None else "suspect" if ctx.is_suspected(peer) else "up"
    alarm = abs(peer.skew_ms) > SKEW_ALARM * 1000
    return {
        "state": state, "phi": phi, "address": peer.link.address if peer.link is not None else "",
        "lag": lag,  # local events that the peer lacks
        "behind": behind,  # the peer's events that this node lacks
        "last_heard": ctx.now - peer.detector.last, "skew": peer.skew_ms / 1000, "skew_alarm": alarm,
        "pushes_in_flight": sum(len(in_flight) for in_flight in peer.in_flight.values()),
    }  # fmt: skip


def events(beyond: Clock, held: Clock) -> int:
    """Return the number of events by which the entries of `beyond` exceed `held`."""
    return sum(seq - held.get(actor, 0) for actor, seq in beyond.items())
