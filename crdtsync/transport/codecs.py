"""Conversion between replication messages and their protobuf bodies.

Each message type has an encoder (`put_*`) and a decoder (`read_*`), in the order of `messages.ALL_MESSAGES`. Decoders
check sizes and ranges. The engine validates the meaning of values and the combination of fields.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from crdtsync.errors import BadFrame
from crdtsync.replication import messages as m
from crdtsync.transport import edge_codecs
from crdtsync.transport.field_codecs import (
    CODE_BYTES,
    KINDS_MAX,
    NAME_BYTES,
    Fields,
    Limits,
    put_clock,
    put_holding,
    put_members,
    put_rows,
    put_settings,
    put_writers,
    read_bucket,
    read_clock,
    read_features,
    read_holding,
    read_members,
    read_name,
    read_names,
    read_number,
    read_rows,
    read_settings,
    read_text,
    read_writers,
    rows_field,
    truncate_text,
)
from crdtsync.transport.pb import replication_pb2 as pb

NODE_STATES: dict[str, pb.NodeState] = {
    "member": pb.NODE_STATE_MEMBER,
    "joining": pb.NODE_STATE_JOINING,
    "starting_over": pb.NODE_STATE_STARTING_OVER,
}
NODE_STATE_NAMES = {number: name for name, number in NODE_STATES.items()}


# ---- handshake


def put_hello(x: m.Hello) -> pb.Hello:
    return pb.Hello(
        node=x.node, cluster=x.cluster, start=x.start, instance=x.instance, actor=x.actor, address=x.address,
        state=NODE_STATES[x.state], protocol_min=x.protocol_min, protocol_max=x.protocol_max, kinds=x.kinds,
        settings=put_settings(x.settings), wall_ms=x.wall_ms, members=put_members(x.members),
        members_digest=x.members_digest, zstd=x.zstd, features=" ".join(x.features),
        edge=edge_codecs.put_edge_request(x.edge),
    )  # fmt: skip


def read_hello(b: pb.Hello, limits: Limits) -> m.Hello:
    state = NODE_STATE_NAMES.get(b.state)
    if state is None:
        raise BadFrame(f"hello.state is {b.state}, which is not a known state.")
    if len(b.kinds) > KINDS_MAX:
        raise BadFrame(f"hello.kinds has {len(b.kinds)} entries, more than {KINDS_MAX}.")
    if b.protocol_min > b.protocol_max:
        raise BadFrame(f"hello.protocol_min is {b.protocol_min}, above protocol_max, {b.protocol_max}.")
    return m.Hello(
        node=read_name(b.node, "hello.node"),
        cluster=b.cluster,
        start=read_number(b.start, "hello.start"),
        instance=b.instance,
        actor=b.actor,
        address=read_text(b.address, "hello.address", NAME_BYTES),
        state=state,
        protocol_min=b.protocol_min,
        protocol_max=b.protocol_max,
        kinds=tuple(b.kinds),
        settings=read_settings(b.settings, "hello.settings"),
        wall_ms=read_number(b.wall_ms, "hello.wall_ms"),
        members=read_members(b.members, limits, "hello.members"),
        members_digest=b.members_digest,
        zstd=b.zstd,
        features=read_features(b.features, "hello.features"),
        edge=edge_codecs.read_edge_request(b.edge) if b.HasField("edge") else None,
    )


def put_refuse(x: m.Refuse) -> pb.Refuse:
    return pb.Refuse(code=x.code, text=truncate_text(x.text), hint=truncate_text(x.hint), start=x.start)


def read_refuse(b: pb.Refuse, limits: Limits) -> m.Refuse:
    return m.Refuse(
        code=read_name(b.code, "refuse.code", CODE_BYTES),
        text=read_text(b.text, "refuse.text"),
        hint=read_text(b.hint, "refuse.hint"),
        start=read_number(b.start, "refuse.start"),
    )


# ---- membership and heartbeats


def _put_bucket_clocks(x: m.BucketClocks) -> Fields:
    return {
        "bucket": x.bucket, "clock": put_clock(x.clock), "synced": put_clock(x.synced), "whole": x.whole,
        "leased": None if x.leased is None else put_clock(x.leased) or {}, "stable": put_clock(x.stable),
    }  # fmt: skip


def _read_bucket_clocks(b: pb.BucketClocks, limits: Limits) -> m.BucketClocks:
    return m.BucketClocks(
        bucket=read_bucket(b.bucket, "announce.buckets.bucket"),
        clock=read_clock(b.clock, limits, "announce.buckets.clock"),
        synced=read_clock(b.synced, limits, "announce.buckets.synced"),
        whole=b.whole,
        leased=read_clock(b.leased, limits, "announce.buckets.leased") if b.HasField("leased") else None,
        stable=read_clock(b.stable, limits, "announce.buckets.stable") if b.HasField("stable") else {},
    )


def _put_founding(x: m.FoundingState) -> Fields:
    return {
        "expect": x.expect, "proposal": x.proposal, "candidate": x.candidate, "vote": x.vote, "withdrawn": x.withdrawn,
    }  # fmt: skip


def _read_founding(b: pb.FoundingState) -> m.FoundingState:
    return m.FoundingState(
        expect=read_number(b.expect, "announce.founding.expect"),
        proposal=b.proposal,
        candidate=read_text(b.candidate, "announce.founding.candidate", NAME_BYTES),
        vote=b.vote,
        withdrawn=b.withdrawn,
    )


def put_announce(x: m.Announce) -> pb.Announce:
    return pb.Announce(
        node=x.node, start=x.start, actor=x.actor, wall_ms=x.wall_ms, seq=x.seq, answers=x.answers,
        members=put_members(x.members), buckets=[_put_bucket_clocks(entry) for entry in x.buckets],
        members_digest=x.members_digest, features_digest=x.features_digest,
        founding=None if x.founding is None else _put_founding(x.founding), drops=x.drops,
        reach=x.reach, passed_ms=x.passed_ms, asks=x.asks,
        clock_offset_ms=x.clock_offset_ms, clock_trust=x.clock_trust,
    )  # fmt: skip


def read_announce(b: pb.Announce, limits: Limits) -> m.Announce:
    if len(b.buckets) > limits.buckets:
        raise BadFrame(f"announce.buckets has {len(b.buckets)} entries, more than {limits.buckets}.")
    buckets = tuple(_read_bucket_clocks(entry, limits) for entry in b.buckets)
    if len({entry.bucket for entry in buckets}) != len(buckets):
        raise BadFrame("announce.buckets names a bucket twice.")
    return m.Announce(
        node=read_name(b.node, "announce.node"),
        start=read_number(b.start, "announce.start"),
        actor=b.actor,
        wall_ms=read_number(b.wall_ms, "announce.wall_ms"),
        seq=read_number(b.seq, "announce.seq"),
        answers=read_number(b.answers, "announce.answers"),
        members=read_members(b.members, limits, "announce.members"),
        members_digest=b.members_digest,
        buckets=buckets,
        features_digest=b.features_digest,
        founding=_read_founding(b.founding) if b.HasField("founding") else None,
        drops=read_number(b.drops, "announce.drops"),
        reach=b.reach,
        passed_ms=read_number(b.passed_ms, "announce.passed_ms"),
        asks=b.asks,
        clock_offset_ms=b.clock_offset_ms,
        clock_trust=b.clock_trust,
    )


def put_join_request(x: m.JoinRequest) -> pb.JoinRequest:
    return pb.JoinRequest(node=x.node, address=x.address, holding=None if x.holding is None else put_holding(x.holding))


def read_join_request(b: pb.JoinRequest, limits: Limits) -> m.JoinRequest:
    return m.JoinRequest(
        node=read_name(b.node, "join_request.node"),
        address=read_text(b.address, "join_request.address", NAME_BYTES),
        holding=read_holding(b.holding, limits, "join_request.holding") if b.HasField("holding") else None,
    )


def put_join_accept(x: m.JoinAccept) -> pb.JoinAccept:
    return pb.JoinAccept(cluster=x.cluster, members=put_members(x.members), buckets=x.buckets)


def read_join_accept(b: pb.JoinAccept, limits: Limits) -> m.JoinAccept:
    if len(b.buckets) > limits.buckets:
        raise BadFrame(f"join_accept.buckets has {len(b.buckets)} entries, more than {limits.buckets}.")
    buckets = tuple(read_bucket(name, "join_accept.buckets") for name in b.buckets)
    if len(set(buckets)) != len(buckets):
        raise BadFrame("join_accept.buckets names a bucket twice.")
    members = read_members(b.members, limits, "join_accept.members")
    return m.JoinAccept(cluster=b.cluster, members=members, buckets=buckets)


def put_join_done(x: m.JoinDone) -> pb.JoinDone:
    return pb.JoinDone(node=x.node, epoch=x.epoch)


def read_join_done(b: pb.JoinDone, limits: Limits) -> m.JoinDone:
    return m.JoinDone(node=read_name(b.node, "join_done.node"), epoch=read_number(b.epoch, "join_done.epoch"))


# ---- deltas and snapshot transfers


def put_pull(x: m.Pull) -> pb.Pull:
    return pb.Pull(
        transfer=x.transfer, bucket=x.bucket, clock=put_clock(x.clock), scan_from=x.scan_from,
        scan_clock=put_clock(x.scan_clock), packed=x.packed,
    )  # fmt: skip


def read_pull(b: pb.Pull, limits: Limits) -> m.Pull:
    return m.Pull(
        transfer=b.transfer,
        bucket=read_bucket(b.bucket, "pull.bucket"),
        clock=read_clock(b.clock, limits, "pull.clock"),
        scan_from=b.scan_from if b.HasField("scan_from") else None,
        scan_clock=read_clock(b.scan_clock, limits, "pull.scan_clock"),
        packed=b.packed,
    )


def put_part(x: m.Part) -> pb.Part:
    """Encode everything but the rows, which `part_rows` encodes."""
    fields: Fields = {
        "transfer": x.transfer, "bucket": x.bucket, "push": x.push, "node": x.node, "start": x.start, "last": x.last,
        "base": put_clock(x.base), "target": put_clock(x.target),
    }  # fmt: skip
    if x.floor or x.stamp_floor:
        fields.update(floor=put_clock(x.floor), stamp_floor=x.stamp_floor)
    # A push usually has none of the rest, and every field costs time even if it is empty.
    if x.number or x.synced or x.members or x.members_digest or x.writers or x.leased:
        fields.update(
            number=x.number, synced=put_clock(x.synced), members=put_members(x.members),
            members_digest=x.members_digest, writers=put_writers(x.writers), leased=x.leased,
        )  # fmt: skip
    if x.scan or x.scan_clock or x.scan_next:
        fields.update(scan=x.scan, scan_clock=put_clock(x.scan_clock), scan_next=x.scan_next)
    return pb.Part(**fields)


def part_rows(x: m.Part, compressed: int) -> list[bytes]:
    """Encode a chunk's rows as byte strings to append to its body. Protobuf accepts fields in any order."""
    return rows_field(pb.Part.ROWS_FIELD_NUMBER, x.rows, compressed)


def read_part(b: pb.Part, limits: Limits) -> m.Part:
    has = b.HasField  # a push lacks most fields, and reading an absent one is slow
    return m.Part(
        transfer=b.transfer,
        bucket=read_bucket(b.bucket, "part.bucket"),
        push=b.push,
        node=read_name(b.node, "part.node"),
        start=read_number(b.start, "part.start"),
        number=read_number(b.number, "part.number"),
        base=read_clock(b.base, limits, "part.base"),
        rows=read_rows(b.rows, limits, "part.rows", pieces=True),
        last=b.last,
        target=read_clock(b.target, limits, "part.target"),
        floor=read_clock(b.floor, limits, "part.floor") if has("floor") else {},
        stamp_floor=b.stamp_floor,
        synced=read_clock(b.synced, limits, "part.synced") if has("synced") else {},
        members=read_members(b.members, limits, "part.members") if b.members else (),
        members_digest=b.members_digest,
        scan=b.scan,
        scan_clock=read_clock(b.scan_clock, limits, "part.scan_clock") if has("scan_clock") else {},
        scan_next=b.scan_next,
        writers=read_writers(b.writers, limits, "part.writers") if has("writers") else {},
        leased=b.leased,
    )


def put_credit(x: m.Credit) -> pb.Credit:
    return pb.Credit(transfer=x.transfer, push=x.push, number=x.number, window=x.window)


def read_credit(b: pb.Credit, limits: Limits) -> m.Credit:
    return m.Credit(
        transfer=b.transfer,
        push=b.push,
        number=read_number(b.number, "credit.number"),
        window=read_number(b.window, "credit.window"),
    )


def put_abort(x: m.Abort) -> pb.Abort:
    return pb.Abort(transfer=x.transfer, push=x.push, code=x.code, text=truncate_text(x.text))


def read_abort(b: pb.Abort, limits: Limits) -> m.Abort:
    return m.Abort(
        transfer=b.transfer,
        push=b.push,
        code=read_name(b.code, "abort.code", CODE_BYTES),
        text=read_text(b.text, "abort.text"),
    )


# ---- repair, membership updates, disconnect


def put_repair_request(x: m.RepairRequest) -> pb.RepairRequest:
    return pb.RepairRequest(bucket=x.bucket, clock=put_clock(x.clock), keys=put_rows(x.keys))


def read_repair_request(b: pb.RepairRequest, limits: Limits) -> m.RepairRequest:
    return m.RepairRequest(
        bucket=read_bucket(b.bucket, "repair_request.bucket"),
        clock=read_clock(b.clock, limits, "repair_request.clock"),
        keys=read_rows(b.keys, limits, "repair_request.keys"),
    )


def put_repair_reply(x: m.RepairReply) -> pb.RepairReply:
    return pb.RepairReply(bucket=x.bucket, clock=put_clock(x.clock), keys=put_rows(x.keys), rows=put_rows(x.rows))


def read_repair_reply(b: pb.RepairReply, limits: Limits) -> m.RepairReply:
    return m.RepairReply(
        bucket=read_bucket(b.bucket, "repair_reply.bucket"),
        clock=read_clock(b.clock, limits, "repair_reply.clock"),
        keys=read_rows(b.keys, limits, "repair_reply.keys"),
        rows=read_rows(b.rows, limits, "repair_reply.rows"),
    )


def put_members_update(x: m.MembersUpdate) -> pb.MembersUpdate:
    return pb.MembersUpdate(members=put_members(x.members))


def read_members_update(b: pb.MembersUpdate, limits: Limits) -> m.MembersUpdate:
    return m.MembersUpdate(members=read_members(b.members, limits, "members_update.members"))


def put_bye(x: m.Bye) -> pb.Bye:
    return pb.Bye(reason=truncate_text(x.reason), epoch=x.epoch, start=x.start, members=put_members(x.members))


def read_bye(b: pb.Bye, limits: Limits) -> m.Bye:
    return m.Bye(
        reason=read_text(b.reason, "bye.reason"),
        epoch=read_number(b.epoch, "bye.epoch"),
        start=read_number(b.start, "bye.start"),
        members=read_members(b.members, limits, "bye.members"),
    )


# ---- placement


def put_holding_query(x: m.HoldingQuery) -> pb.HoldingQuery:
    owed = [_put_bucket_clocks(entry) for entry in x.owed]
    return pb.HoldingQuery(round=x.round, members=put_members(x.members), owed=owed, leaving=x.leaving)


def read_holding_query(b: pb.HoldingQuery, limits: Limits) -> m.HoldingQuery:
    if len(b.owed) > limits.buckets:
        raise BadFrame(f"holding_query.owed has {len(b.owed)} entries, more than {limits.buckets}.")
    return m.HoldingQuery(
        round=b.round,
        members=read_members(b.members, limits, "holding_query.members"),
        owed=tuple(_read_bucket_clocks(entry, limits) for entry in b.owed),
        leaving=b.leaving,
    )


def put_holding_answer(x: m.HoldingAnswer) -> pb.HoldingAnswer:
    buckets, confirmed = "\0".join(x.buckets), "\0".join(x.confirmed)
    return pb.HoldingAnswer(round=x.round, members=put_members(x.members), buckets=buckets, confirmed=confirmed)


def read_holding_answer(b: pb.HoldingAnswer, limits: Limits) -> m.HoldingAnswer:
    return m.HoldingAnswer(
        round=b.round,
        members=read_members(b.members, limits, "holding_answer.members"),
        buckets=read_names(b.buckets, limits.buckets, "holding_answer.buckets"),
        confirmed=read_names(b.confirmed, limits.buckets, "holding_answer.confirmed"),
    )


# For each message type: its field in pb.Message, its encoder and its decoder. The signatures use Any because the table
# mixes many types; each pair is only called with its own.
Put = Callable[[Any], Any]
Read = Callable[[Any, Limits], m.Message]

CODECS: dict[type[m.Message], tuple[str, Put, Read]] = {
    m.Hello: ("hello", put_hello, read_hello),
    m.Refuse: ("refuse", put_refuse, read_refuse),
    m.Announce: ("announce", put_announce, read_announce),
    m.JoinRequest: ("join_request", put_join_request, read_join_request),
    m.JoinAccept: ("join_accept", put_join_accept, read_join_accept),
    m.JoinDone: ("join_done", put_join_done, read_join_done),
    m.Pull: ("pull", put_pull, read_pull),
    m.Part: ("part", put_part, read_part),
    m.Credit: ("credit", put_credit, read_credit),
    m.Abort: ("abort", put_abort, read_abort),
    m.RepairRequest: ("repair_request", put_repair_request, read_repair_request),
    m.RepairReply: ("repair_reply", put_repair_reply, read_repair_reply),
    m.MembersUpdate: ("members_update", put_members_update, read_members_update),
    m.Bye: ("bye", put_bye, read_bye),
    m.EdgeReport: ("edge_report", edge_codecs.put_edge_report, edge_codecs.read_edge_report),
    m.EdgeFetch: ("edge_fetch", edge_codecs.put_edge_fetch, edge_codecs.read_edge_fetch),
    m.HoldingQuery: ("holding_query", put_holding_query, read_holding_query),
    m.HoldingAnswer: ("holding_answer", put_holding_answer, read_holding_answer),
}
NUMBERS = {kind: pb.Message.DESCRIPTOR.fields_by_name[field].number for kind, (field, _, _) in CODECS.items()}
READERS: dict[str, Read] = {field: read for field, _, read in CODECS.values()}
