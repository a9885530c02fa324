"""Functions that extract samples from `status()`. A sample is a tuple of label values and a number."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from datetime import datetime
from typing import Any

from crdtsync.errors import CrdtsyncError, counter_name
from crdtsync.membership.records import JOINING, MEMBER
from crdtsync.replication.peers import NODE_STATES

Status = dict[str, Any]
Sample = tuple[tuple[str, ...], float]
Read = Callable[[Status], Iterable[Sample]]

# Counters that are exported even at 0, so that alerts work: Prometheus sees no increase in a series that starts at 1.
ALWAYS = (
    "background_failed", "bytes_received", "bytes_sent", "checkpoints", "conflicts", "consumer_snapshots",
    "actors_retired", "cells_folded", "damage_accepted", "deletion_log_damaged", "retirements_finished",
    "links_opened", "links_refused", "listener_failed", "peer_faults", "pushes", "requests_repeated",
    "row_bytes_sent", "rows_collected", "rows_damaged", "rows_received", "rows_repaired", "rows_rescued", "rows_sent",
    "started_over", "streams_lost", "tls_handshakes_failed", "transfer_timeouts", "write_stalls", "blocks_corrected",
)  # fmt: skip


def at(*path: str) -> Read:
    """Return a reader for the number at `path`. It yields no sample if the value is None."""

    def read(status: Status) -> Iterator[Sample]:
        found: Any = status
        for step in path:
            found = found[step]
        if found is not None:
            yield (), float(found)

    return read


def per_bucket(field: str, part: str = "buckets") -> Read:
    """Return a reader for one field of each bucket."""

    def read(status: Status) -> Iterator[Sample]:
        for name, stats in status[part].items():
            yield (name,), float(stats[field])

    return read


def other_members(status: Status) -> list[str]:
    """Return the names of the other members, including those that are joining."""
    return [
        name
        for name, record in status["members"].items()
        if record["state"] in (MEMBER, JOINING) and name != status["node"]
    ]


def per_peer(value_of: Callable[[dict[str, Any]], float | None]) -> Read:
    """Return a reader for one value of each other member that this node has heard from since it started."""

    def read(status: Status) -> Iterator[Sample]:
        for name in other_members(status):
            peer = status["peers"].get(name)
            value = None if peer is None else value_of(peer)
            if value is not None:
                yield (name,), float(value)

    return read


def per_member(field: str) -> Read:
    """Return a reader for one field of each other member's record, skipping None."""

    def read(status: Status) -> Iterator[Sample]:
        for name in other_members(status):
            value = status["members"][name][field]
            if value is not None:
                yield (name,), float(value)

    return read


def peers_up(status: Status) -> Iterator[Sample]:
    """Yield 1 or 0 for each other member, including those never heard from.

    An edge node does not know whether the servers that it has no link to are up, so it omits them.
    """
    for name in status["peers"] if status["edge"] else other_members(status):
        peer = status["peers"].get(name)
        yield (name,), float(peer is not None and peer["state"] == "up")


def node_states(status: Status) -> Iterator[Sample]:
    for state in NODE_STATES:
        yield (state,), float(status["state"] == state)


def members(status: Status) -> Iterator[Sample]:
    states = [record["state"] for record in status["members"].values()]
    for state in sorted({"member", "joining", "expired", "left", "evicted", *states}):
        yield (state,), float(states.count(state))


def waits_for(status: Status) -> Iterator[Sample]:
    """Yield, for each member that blocks garbage collection, the longest wait across buckets."""
    longest: dict[str, float] = {}
    for stats in status["collection"].values():
        for name, seconds in stats["waits_for"].items():
            longest[name] = max(seconds, longest.get(name, 0.0))
    for name, seconds in sorted(longest.items()):
        yield (name,), seconds


def _error_names(kind: type[CrdtsyncError]) -> Iterator[str]:
    for each in kind.__subclasses__():
        yield counter_name(each)
        yield from _error_names(each)


def refusals(status: Status) -> Iterator[Sample]:
    """Yield the counters that are named after errors, including those at 0."""
    for name in sorted(set(_error_names(CrdtsyncError))):
        yield (name,), float(status["counters"].get(name, 0))


def events(status: Status) -> Iterator[Sample]:
    """Yield the counters that are not named after errors."""
    errors = set(_error_names(CrdtsyncError))
    for name in sorted({*ALWAYS, *status["counters"]} - errors):
        yield (name,), float(status["counters"].get(name, 0))


def under_replicated(status: Status) -> Iterator[Sample]:
    yield (), float(len(status["placement"]["under_replicated"]))


def own_patterns(status: Status) -> Iterator[Sample]:
    for change in ("loading", "dropping"):
        yield (change,), float(len(status["placement"]["own"][change]))


def edges(status: Status) -> Iterator[Sample]:
    """Yield the numbers of edge nodes with a lease. Their names would be an unbounded label."""
    online = [edge["online"] for edge in status["edges"]["nodes"].values()] if status["edges"] else []
    yield ("online",), float(online.count(True))
    yield ("offline",), float(online.count(False))


def own_edge(field: str) -> Read:
    """Return a reader for one figure of an edge node. It yields no sample on a member."""
    return lambda status: [((), float(status["edge"][field]))] if status["edge"] else []


def edge_staleness(status: Status) -> Iterator[Sample]:
    for name, bucket in status["edge"]["buckets"].items() if status["edge"] else ():
        if bucket["synced_at"] is not None:
            yield (name,), max(time.time() - bucket["synced_at"] / 1000, 0.0)


def transfers(status: Status) -> Iterator[Sample]:
    for direction in ("in", "out"):
        yield (direction,), float(len(status["transfers"][direction]))


def longest_transfer(status: Status) -> Iterator[Sample]:
    yield (), max((float(each["seconds"]) for each in status["transfers"]["in"]), default=0.0)


def links(status: Status) -> Iterator[Sample]:
    for direction, outgoing in (("in", False), ("out", True)):
        yield (direction,), float(sum(link["outgoing"] == outgoing for link in status["links"]))


def queued_bytes(status: Status) -> Iterator[Sample]:
    yield (), float(sum(link["queued_bytes"] for link in status["links"]))


def count_of(field: str) -> Read:
    """Return a reader for the length of a list."""
    return lambda status: [((), float(len(status[field])))]


def longest_watcher(status: Status) -> Iterator[Sample]:
    yield (), float(max((watcher["pending"] for watcher in status["watchers"]), default=0))


def per_consumer(value_of: Callable[[dict[str, Any]], float]) -> Read:
    """Return a reader for one value of each consumer, labelled with bucket and name."""
    return lambda status: [((each["bucket"], each["name"]), float(value_of(each))) for each in status["consumers"]]


def unsynced_records(status: Status) -> Iterator[Sample]:
    storage = status["storage"]
    yield (), float(storage["last_record"] - storage["synced_record"])


def failed(field: str) -> Read:
    """Return a reader that yields 1 if a storage error field is set, otherwise 0."""
    return lambda status: [((), float(bool(status["storage"][field])))]


def disk_free(status: Status) -> Iterator[Sample]:
    if status["path"] is not None:  # a store in memory has no disk
        yield (), float(status["storage"]["disk_free_bytes"])


def certificates(status: Status) -> Iterator[Sample]:
    if status["tls"]:
        for which, field in (("node", "not_after"), ("authority", "ca_not_after")):
            yield (which,), datetime.fromisoformat(status["tls"][field]).timestamp()


def reload_failed(status: Status) -> Iterator[Sample]:
    if status["tls"]:
        yield (), float(bool(status["tls"]["last_error"]))


def calls(field: str) -> Read:
    """Return a reader for one statistic of each called method, summed over the node's servers."""

    def read(status: Status) -> Iterator[Sample]:
        sums: dict[str, float] = {}
        for server in status["service"]:
            for name, stats in server.get("methods", {}).items():
                sums[name] = sums.get(name, 0.0) + stats[field]
        for name, value in sorted(sums.items()):
            yield (name,), value

    return read


def operations(status: Status) -> Iterator[Sample]:
    yield (), float(sum(server.get("operations", 0) for server in status["service"]))


def info(status: Status) -> Iterator[Sample]:
    cluster = status["cluster"] or ""
    yield (status["node"], cluster, status["version"], status["durability"], status["encryption"] or ""), 1.0
