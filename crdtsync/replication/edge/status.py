"""The status and the progress report of an edge node, as plain values."""

from __future__ import annotations

from typing import Any

from crdtsync.clocks.hybrid import SKEW_ALARM
from crdtsync.clocks.vector import missing
from crdtsync.membership.placement import matches, overlaps, subsumes
from crdtsync.membership.records import missing_features
from crdtsync.replication.context import Context
from crdtsync.replication.edge.uplink import Uplink
from crdtsync.replication.edge.uplinks import Uplinks
from crdtsync.replication.status import events
from crdtsync.replication.store_protocol import GcResult


def progress(ctx: Context, uplinks: Uplinks) -> dict[str, Any]:
    """Return what is left to exchange, what cannot be exchanged, and this incarnation's totals."""
    holdings, counters = uplinks.holdings, ctx.counters
    unconfirmed = [bucket for bucket in holdings.names() if holdings.unconfirmed(bucket)]
    blocked = _blocked(uplinks, unconfirmed)
    left = {bucket for bucket in unconfirmed if bucket not in blocked}
    for uplink in uplinks.open.values():
        left.update(uplink.behind())
        waits = f"{uplink.server} has lost changes. It needs them from another member, or a link to every member."
        blocked |= dict.fromkeys(uplink.ahead(), waits)
        reported = {bucket: theirs.problem for bucket, theirs in uplink.reports.theirs.items() if theirs.problem}
        blocked |= {bucket: f"{uplink.server} reports: {text}" for bucket, text in reported.items()}
        blocked |= uplink.session.channel.problems
    return {
        "online": bool(uplinks.open), "pending": holdings.pending(), "buckets_left": sorted(left), "blocked": blocked,
        "rows_sent": counters["rows_sent"], "rows_received": counters["rows_arrived"],
        "rows_retried": counters["rows_retried"],  # those of both that repeat a delta which could not be applied
        "bytes_sent": counters["row_bytes_sent"], "bytes_received": counters["row_bytes_received"],
    }  # fmt: skip


def _blocked(uplinks: Uplinks, unconfirmed: list[str]) -> dict[str, str]:
    """Return the patterns and buckets that no server will exchange, with the reasons."""
    saved, offers = uplinks.holdings.saved, uplinks.routes.offers(uplinks.wanted())
    if not offers:
        return {}
    served = [pattern for offered in offers.values() for pattern in offered]
    linked = [pattern for uplink in uplinks.open.values() for pattern in uplink.patterns]
    address, failures = uplinks.ctx.replica.placement().address, uplinks.routes.failures
    hopeful = linked + [p for server, offered in offers.items() if address(server) not in failures for p in offered]
    blocked = {p: "No server that holds it is reachable." for p in served if linked and not subsumes(hopeful, p)}
    for pattern in (*uplinks.holdings.wanted, *unconfirmed):
        if not overlaps((pattern,), saved.read):
            blocked[pattern] = "The certificate's role may not read it."
        elif not overlaps((pattern,), served):
            blocked[pattern] = "No server holds it."
        elif pattern in unconfirmed and not matches(saved.write, pattern):
            blocked[pattern] = "The certificate's role may not write it, so its changes stay pending."
    return blocked


def snapshot(ctx: Context, uplinks: Uplinks, collected: dict[str, GcResult]) -> dict[str, Any]:
    """Return the keys of a member's status, in which the members and peers are servers, and "edge"."""
    store, holdings = ctx.store, uplinks.holdings
    members, linked = store.identity.members(), sorted(uplinks.open.values(), key=lambda uplink: uplink.server)
    lacking = missing_features(members.values(), store.identity.features, store.node)
    names = sorted({*holdings.names(), *(bucket for uplink in linked for bucket in uplink.behind())})
    return {
        "node": store.node, "state": ctx.state, "cluster": store.identity.cluster(), "start": store.identity.start,
        "address": "", "sponsor": "", "buckets_to_take": [], "bootstrap": None, "role": "edge",
        "members": {
            name: {"state": record.state, "epoch": record.epoch, "address": record.address}
            | {"missing_features": sorted(lacking.get(name, ())), "absent": None, "evicted_in": None}
            for name, record in sorted(members.items())
        },
        "peers": {uplink.server: _server(ctx, uplink) for uplink in linked},
        "reachable": [uplink.server for uplink in linked],
        "collection": {
            name: {"rows_waiting": one.waiting, "rows_in_the_future": one.future, "waits_for": {}, "frontier_age": 0.0}
            for name, one in collected.items()
        },
        "transfers": {
            "in": [
                {"bucket": bucket, "from": uplink.server, "parts": len(fetch.parts), "long": fetch.cursor is not None,
                 "bytes": fetch.bytes, "seconds": ctx.now - fetch.sent_at}
                for uplink in linked for bucket, fetch in uplink.session.receiver.fetches.items()
            ],
            "out": [
                {"bucket": bucket, "to": uplink.server, "parts": 0}
                for uplink in linked for bucket in sorted(uplink.session.sender.offered)
            ],
        },
        "damaged": {bucket: len(rows) for bucket in names if (rows := store.buckets.damaged(bucket))},
        "lateness": ctx.lateness.worst,
        "counters": dict(sorted(ctx.counters.items())),
        "edge": {
            "online": bool(linked), "servers": [uplink.server for uplink in linked], "refusal": uplinks.refusal,
            "lease": holdings.saved.lease_ms / 1000, "pending": holdings.pending(), "patterns": list(holdings.wanted),
            "blocked": progress(ctx, uplinks)["blocked"],
            "buckets": {
                name: {"access": holdings.access(name), "pending": holdings.pending(name),
                       "synced_at": holdings.synced_at(name)}
                for name in names
            },
        },
    }  # fmt: skip


def _server(ctx: Context, uplink: Uplink) -> dict[str, Any]:
    buckets, theirs = ctx.store.buckets, uplink.reports.theirs
    ours = {bucket: buckets.clock(bucket) for bucket in theirs}
    full = {bucket: buckets.expand(bucket, theirs[bucket].clock, clock) for bucket, clock in ours.items()}
    return {
        "state": "up", "phi": 0.0, "address": uplink.link.address,
        "lag": {bucket: events(missing(full[bucket], clock), full[bucket]) for bucket, clock in ours.items() if clock},
        "behind": {b: events(buckets.lacks(b, one.clock), ours[b]) for b, one in theirs.items() if one.clock},
        "last_heard": ctx.now - uplink.session.heard_at, "skew": uplink.skew,
        "skew_alarm": abs(uplink.skew) > SKEW_ALARM, "pushes_in_flight": 0, "lag_seconds": 0.0,
    }  # fmt: skip
