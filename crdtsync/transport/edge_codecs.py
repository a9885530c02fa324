"""Conversion between the messages of edge sessions and their protobuf bodies; see `codecs`."""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.errors import BadFrame
from crdtsync.replication import messages as m
from crdtsync.transport.field_codecs import (
    Fields,
    Limits,
    put_clock,
    put_members,
    read_bucket,
    read_clock,
    read_members,
    read_name,
    read_number,
    read_text,
    truncate_text,
)
from crdtsync.transport.pb import replication_pb2 as pb

PATTERNS_MAX = 2048  # in one list: those of a device and of a server, and the buckets that the device is dropping
PATTERN_BYTES = 512  # a role's pattern may contain the device's name


def _read_patterns(patterns: Sequence[str], what: str) -> tuple[str, ...]:
    if len(patterns) > PATTERNS_MAX:
        raise BadFrame(f"{what} has {len(patterns)} patterns, more than {PATTERNS_MAX}.")
    return tuple(read_name(pattern, what, PATTERN_BYTES) for pattern in patterns)


def put_edge_request(x: m.EdgeRequest | None) -> Fields | None:
    if x is None:
        return None
    return {
        "session": x.session, "patterns": x.patterns, "prioritized": x.priorities.keys(),
        "priorities": x.priorities.values(), "lease_ms": x.lease_ms, "interval_ms": x.interval_ms, "release": x.release,
    }  # fmt: skip


def read_edge_request(b: pb.EdgeRequest) -> m.EdgeRequest:
    prioritized = _read_patterns(b.prioritized, "hello.edge.prioritized")
    if not len(prioritized) == len(set(prioritized)) == len(b.priorities):
        raise BadFrame("hello.edge does not have exactly one priority for each prioritized pattern.")
    return m.EdgeRequest(
        session=read_number(b.session, "hello.edge.session"),
        patterns=_read_patterns(b.patterns, "hello.edge.patterns"),
        priorities=dict(zip(prioritized, b.priorities, strict=True)),
        lease_ms=read_number(b.lease_ms, "hello.edge.lease_ms"),
        interval_ms=read_number(b.interval_ms, "hello.edge.interval_ms"),
        release=b.release,
    )


def _put_grant(x: m.EdgeGrant) -> Fields:
    return {"cluster": x.cluster, "lease_ms": x.lease_ms, "read": x.read, "write": x.write}


def _read_grant(b: pb.EdgeGrant) -> m.EdgeGrant:
    return m.EdgeGrant(
        cluster=b.cluster,
        lease_ms=read_number(b.lease_ms, "edge_report.grant.lease_ms"),
        read=_read_patterns(b.read, "edge_report.grant.read"),
        write=_read_patterns(b.write, "edge_report.grant.write"),
    )


def _put_bucket(x: m.EdgeBucket) -> Fields:
    unsynced = x.synced != x.clock
    return {
        "bucket": x.bucket, "clock": put_clock(x.clock), "unsynced": unsynced,
        "synced": put_clock(x.synced) if unsynced else None, "floor": put_clock(x.floor), "refuses": not x.accepts,
        "offers": x.offers, "lost": x.lost, "problem": truncate_text(x.problem),
    }  # fmt: skip


def _read_bucket(b: pb.EdgeBucket, limits: Limits) -> m.EdgeBucket:
    clock = read_clock(b.clock, limits, "edge_report.buckets.clock")
    return m.EdgeBucket(
        bucket=read_bucket(b.bucket, "edge_report.buckets.bucket"),
        clock=clock,
        synced=read_clock(b.synced, limits, "edge_report.buckets.synced") if b.unsynced else clock,
        floor=read_clock(b.floor, limits, "edge_report.buckets.floor"),
        accepts=not b.refuses,
        offers=b.offers,
        lost=b.lost,
        problem=read_text(b.problem, "edge_report.buckets.problem"),
    )


def put_edge_report(x: m.EdgeReport) -> pb.EdgeReport:
    return pb.EdgeReport(
        session=x.session, seq=x.seq, answers=x.answers, asks=x.asks, more=x.more, actor=x.actor,
        buckets=[_put_bucket(entry) for entry in x.buckets], members=put_members(x.members),
        grant=None if x.grant is None else _put_grant(x.grant), wall_ms=x.wall_ms, rescue_files=x.rescue_files,
    )  # fmt: skip


def read_edge_report(b: pb.EdgeReport, limits: Limits) -> m.EdgeReport:
    if len(b.buckets) > limits.buckets:
        raise BadFrame(f"edge_report.buckets has {len(b.buckets)} entries, more than {limits.buckets}.")
    return m.EdgeReport(
        session=read_number(b.session, "edge_report.session"),
        seq=read_number(b.seq, "edge_report.seq"),
        answers=read_number(b.answers, "edge_report.answers"),
        asks=b.asks,
        more=b.more,
        actor=b.actor,
        buckets=tuple(_read_bucket(entry, limits) for entry in b.buckets),
        members=read_members(b.members, limits, "edge_report.members"),
        grant=_read_grant(b.grant) if b.HasField("grant") else None,
        wall_ms=read_number(b.wall_ms, "edge_report.wall_ms"),
        rescue_files=b.rescue_files,
    )


def put_edge_fetch(x: m.EdgeFetch) -> pb.EdgeFetch:
    return pb.EdgeFetch(
        session=x.session, transfer=x.transfer, bucket=x.bucket, since=put_clock(x.since), upto=put_clock(x.upto),
        after=x.after, bytes_max=x.bytes_max,
    )  # fmt: skip


def read_edge_fetch(b: pb.EdgeFetch, limits: Limits) -> m.EdgeFetch:
    return m.EdgeFetch(
        session=read_number(b.session, "edge_fetch.session"),
        transfer=read_number(b.transfer, "edge_fetch.transfer"),
        bucket=read_bucket(b.bucket, "edge_fetch.bucket"),
        since=read_clock(b.since, limits, "edge_fetch.since"),
        upto=read_clock(b.upto, limits, "edge_fetch.upto"),
        after=b.after,
        bytes_max=read_number(b.bytes_max, "edge_fetch.bytes_max"),
    )
