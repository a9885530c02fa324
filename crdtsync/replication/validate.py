"""Stateless validation of every incoming message. The codecs guarantee field types, but the values are untrusted.

`check` raises a PeerFault: BadRecord for member records and heartbeats, BadTransfer for rows and their version vectors,
and BadFrame for anything else. Checks that need state (unknown transfers, chunks out of order, decreasing incarnations)
are made by the component that has the state.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from crdtsync.clocks.hybrid import STAMP_FLOOR_LAST
from crdtsync.clocks.vector import covers
from crdtsync.config import Config
from crdtsync.errors import BadFrame, BadRecord, BadTransfer, PeerFault
from crdtsync.membership.records import RANK, Ballot, Holding, MemberRecord
from crdtsync.replication import messages as m
from crdtsync.replication.sync.fragments import is_fragment
from crdtsync.replication.timekeeper import TIME_MAX_MS
from crdtsync.rows.packed import PackedRows

SEQ_MAX = 2**63 - 1
ID_MAX = 2**64 - 1
NAME_BYTES_MAX = 255
BUCKET_BYTES_MAX = 64
SCAN_KEY_BYTES_MAX = 66_560  # the longest row key; see the bound in rows_unpack
NUMBER_MAX = 2**31
ABSENCE_MAX = 10**9  # seconds
WINDOW_MAX = 1024

Fault = type[PeerFault]


def check(message: m.Message, settings: Config) -> None:
    """Raise a PeerFault if no correct node could have sent `message`."""
    _CHECKS[type(message)](message, settings)


def _range(fault: Fault, what: str, value: int, low: int, high: int) -> None:
    if not low <= value <= high:
        raise fault(f"{what} is {value}; it must be between {low} and {high}.")


def check_name(fault: Fault, what: str, name: str, bytes_max: int = NAME_BYTES_MAX) -> None:
    """Raise `fault` unless `name` is 1 to `bytes_max` bytes of UTF-8 without NUL."""
    try:
        size = len(name.encode())
    except UnicodeEncodeError as error:
        raise fault(f"{what} is not UTF-8.") from error
    if not 1 <= size <= bytes_max or "\0" in name:
        raise fault(f"{what} has {size} bytes; it must have 1 to {bytes_max}, without NUL.")


def _clock(fault: Fault, what: str, clock: m.Clock, settings: Config) -> None:
    if len(clock) > settings.actors_per_part_max:
        raise fault(f"{what} has {len(clock)} actors, more than actors_per_part_max.")
    if not clock:
        return
    seqs = clock.values()
    if min(clock) < 1 or max(clock) > ID_MAX or min(seqs) < 1 or max(seqs) > SEQ_MAX:
        for actor in (min(clock), max(clock)):
            _range(fault, f"an actor of {what}", actor, 1, ID_MAX)
        for seq in (min(seqs), max(seqs)):
            _range(fault, f"a seq of {what}", seq, 1, SEQ_MAX)


def _text(what: str, text: str, chars_max: int = 4096) -> None:
    if len(text) > chars_max:
        raise BadFrame(f"{what} has {len(text)} characters.")


def _members(members: Iterable[MemberRecord], settings: Config) -> None:
    seen: set[str] = set()
    for record in members:
        check_name(BadRecord, "a member's name", record.node)
        _range(BadRecord, "an epoch", record.epoch, 1, SEQ_MAX)
        _range(BadRecord, "an incarnation", record.start, 0, SEQ_MAX)
        _range(BadRecord, "a revision", record.revision, 0, SEQ_MAX)
        if record.state not in RANK or len(record.address) > NAME_BYTES_MAX or record.node in seen:
            raise BadRecord(f"The record of member {record.node!r} is not well formed.")
        if record.ballot is not None:
            _ballot(record.ballot)
        _holding(record.holding)
        seen.add(record.node)
    if len(seen) > settings.records_max:
        raise BadRecord(f"A member list has {len(seen)} records, but members_max is {settings.members_max}.")


def _holding(holding: Holding | None) -> None:
    if holding is not None:
        _range(BadRecord, "a holding's serial", holding.serial, 0, SEQ_MAX // 2)  # so that it can still grow
        _range(BadRecord, "a holding's drops", holding.drops, 0, SEQ_MAX // 2)
        for pattern in (*holding.wanted, *holding.ready, *holding.lost):
            check_name(BadRecord, "a bucket pattern", pattern, BUCKET_BYTES_MAX + 1)


def _ballot(ballot: Ballot) -> None:
    check_name(BadRecord, "a proposer's name", ballot.proposer)
    check_name(BadRecord, "a victim's name", ballot.victim)
    for what in ("epoch", "start", "number", "victim_epoch"):
        _range(BadRecord, f"a ballot's {what}", getattr(ballot, what), 0, SEQ_MAX)
    _range(BadRecord, "a ballot's config", ballot.config, 0, ID_MAX)
    _range(BadRecord, "a ballot's absence", ballot.absent, 0, ABSENCE_MAX)


def _rows(rows: PackedRows, settings: Config, in_snapshot: bool = False) -> None:
    if (rows.records or rows.record_rows) and (not in_snapshot or is_fragment(rows)):
        raise BadTransfer("Only a whole chunk of a snapshot may have packed records.")
    if len(rows.actors) > settings.actors_per_part_max or rows.size() > settings.cluster.part_bytes_max + 2**20:
        raise BadTransfer(f"A chunk with {rows.size()} bytes and {len(rows.actors)} actors is too large.")
    _range(BadTransfer, "a count of rows", rows.count, 0, len(rows.keys))
    if list(rows.actors) != sorted(set(rows.actors)) or (rows.actors and not 1 <= rows.actors[0] <= rows.actors[-1]):
        raise BadTransfer("The actor ids of a chunk are not positive and ascending.")
    if rows.actors and rows.actors[-1] > ID_MAX:
        raise BadTransfer("An actor id in a chunk exceeds 64 bits.")


def _hello(message: m.Hello, settings: Config) -> None:
    check_name(BadFrame, "a node's name", message.node)
    for what in ("cluster", "instance", "actor"):
        _range(BadFrame, what, getattr(message, what), 0, ID_MAX)
    _range(BadFrame, "an incarnation", message.start, 0, SEQ_MAX)
    _range(BadFrame, "a wall clock", message.wall_ms, 0, SEQ_MAX)
    if message.state not in ("member", "joining", "starting_over"):
        raise BadFrame(f"A Hello has the unknown state {message.state!r}.")
    if len(message.address) > NAME_BYTES_MAX or len(message.kinds) > 256 or len(message.settings) > 256:
        raise BadFrame("A Hello's address, kinds or settings exceed their size limit.")
    if message.edge is not None:
        _range(BadFrame, "a session's id", message.edge.session, 1, SEQ_MAX)
        _patterns((*message.edge.patterns, *message.edge.priorities))
    _members(message.members, settings)


def _refuse(message: m.Refuse, settings: Config) -> None:
    _text("A refusal", message.code + message.text + message.hint, 16_384)
    _range(BadFrame, "an incarnation", message.start, 0, SEQ_MAX)


def _announce(message: m.Announce, settings: Config) -> None:
    check_name(BadRecord, "an author's name", message.node)
    _range(BadRecord, "an incarnation", message.start, 0, SEQ_MAX)
    _range(BadRecord, "an actor", message.actor, 0, ID_MAX)
    _range(BadRecord, "a heartbeat's seq", message.seq, 0, SEQ_MAX)
    _range(BadRecord, "a wall clock", message.wall_ms, 0, SEQ_MAX)
    _range(BadRecord, "a clock's correction", message.clock_offset_ms, -TIME_MAX_MS, message.wall_ms)
    _members(message.members, settings)
    _range(BadRecord, "the size of a heartbeat's reach", len(message.reach), 0, settings.records_max // 8 + 1)
    if message.founding is not None:
        _founding(message.founding)
    if len({clocks.bucket for clocks in message.buckets}) != len(message.buckets):
        raise BadRecord("A heartbeat lists a bucket twice.")
    if len(message.buckets) > settings.bucket_names_max:
        raise BadRecord(f"A heartbeat lists {len(message.buckets)} buckets, more than buckets_max allows.")
    for clocks in message.buckets:
        check_name(BadRecord, "a bucket's name", clocks.bucket, BUCKET_BYTES_MAX)
        _clock(BadRecord, "a heartbeat", clocks.clock, settings)
        _clock(BadRecord, "a heartbeat", clocks.synced, settings)
        if clocks.leased is not None:
            _clock(BadRecord, "a heartbeat", clocks.leased, settings)
        if clocks.stable:
            _clock(BadRecord, "a heartbeat", clocks.stable, settings)
            if not clocks.whole or not covers(clocks.clock, clocks.stable):
                raise BadRecord("A heartbeat's stable version vector is ahead of its version vector.")
        if clocks.whole and not covers(clocks.clock, clocks.synced):
            raise BadRecord("A heartbeat's durable version vector is ahead of its version vector.")


def _founding(state: m.FoundingState) -> None:
    _range(BadRecord, "bootstrap_expect", state.expect, 1, NUMBER_MAX)
    if state.vote or state.candidate:
        check_name(BadRecord, "a candidate's name", state.candidate)
        _range(BadRecord, "a vote", state.vote, 1, ID_MAX)
        if state.proposal:
            raise BadRecord("A heartbeat has both a proposal to found a cluster and a vote for another.")


def _join_request(message: m.JoinRequest, settings: Config) -> None:
    check_name(BadRecord, "a joiner's name", message.node)
    _text("An address", message.address, NAME_BYTES_MAX)
    _holding(message.holding)


def _join_accept(message: m.JoinAccept, settings: Config) -> None:
    _range(BadRecord, "a cluster", message.cluster, 1, ID_MAX)
    _members(message.members, settings)
    if len(set(message.buckets)) > settings.bucket_names_max or len(set(message.buckets)) != len(message.buckets):
        raise BadRecord(f"JoinAccept lists too many or duplicate buckets ({len(message.buckets)}).")
    for bucket in message.buckets:
        check_name(BadRecord, "a bucket's name", bucket, BUCKET_BYTES_MAX)


def _join_done(message: m.JoinDone, settings: Config) -> None:
    check_name(BadRecord, "a joiner's name", message.node)
    _range(BadRecord, "an epoch", message.epoch, 0, SEQ_MAX)


def _pull(message: m.Pull, settings: Config) -> None:
    _range(BadTransfer, "a transfer's id", message.transfer, 0, SEQ_MAX)
    check_name(BadTransfer, "a bucket's name", message.bucket, BUCKET_BYTES_MAX)
    _clock(BadTransfer, "a pull", message.clock, settings)
    _clock(BadTransfer, "a snapshot", message.scan_clock, settings)
    if message.scan_from is not None and len(message.scan_from) > SCAN_KEY_BYTES_MAX:
        raise BadTransfer("A snapshot's resume key is too long.")


def _part(message: m.Part, settings: Config) -> None:
    check_name(BadTransfer, "a sender's name", message.node)
    check_name(BadTransfer, "a bucket's name", message.bucket, BUCKET_BYTES_MAX)
    _range(BadTransfer, "a transfer's id", message.transfer, 0, SEQ_MAX)
    _range(BadTransfer, "a chunk's number", message.number, 0, NUMBER_MAX)
    _range(BadTransfer, "an incarnation", message.start, 0, SEQ_MAX)
    _range(BadTransfer, "a GC horizon timestamp", message.stamp_floor, 0, STAMP_FLOOR_LAST)
    _rows(message.rows, settings, message.scan)
    _clock(BadTransfer, "base", message.base, settings)
    _clock(BadTransfer, "target", message.target, settings)
    if message.floor or message.synced or message.scan_clock:
        for what in ("floor", "synced", "scan_clock"):
            _clock(BadTransfer, what, getattr(message, what), settings)
    if message.members:
        _members(message.members, settings)
    if message.writers:
        _writers(message.writers, settings)
    if message.push and (message.number or not message.last or message.scan):
        raise BadTransfer("A push must be a single delta chunk.")
    if message.last and is_fragment(message.rows):
        raise BadTransfer("A transfer ends with a fragment.")
    if message.number and message.base:
        raise BadTransfer("Only the first chunk may have a base.")
    if message.scan:
        _scan_part(message)
    else:
        _plain_part(message)


def _writers(writers: dict[int, str], settings: Config) -> None:
    _clock(BadTransfer, "a list of writers", dict.fromkeys(writers, 1), settings)
    for node in set(writers.values()):
        check_name(BadTransfer, "a writer's name", node)


def _scan_part(message: m.Part) -> None:
    if message.target or message.synced or message.members:
        raise BadTransfer("A snapshot chunk has fields that only a delta may have.")
    continues = bool(message.scan_next) or is_fragment(message.rows)
    if len(message.scan_next) > SCAN_KEY_BYTES_MAX or message.last == continues:
        raise BadTransfer("A snapshot chunk has a missing or invalid resume key.")


def _plain_part(message: m.Part) -> None:
    if message.scan_clock or message.scan_next:
        raise BadTransfer("A delta chunk has fields that only a snapshot may have.")
    if not message.last and (message.target or message.floor or message.stamp_floor or message.synced):
        raise BadTransfer("Only the last chunk may carry the sender's version vectors.")
    if not covers(message.target, message.floor) or not covers(message.target, message.synced):
        raise BadTransfer("A delta's GC horizon or durable vector is ahead of its version vector.")


def _credit(message: m.Credit, settings: Config) -> None:
    _range(BadTransfer, "a transfer's id", message.transfer, 0, SEQ_MAX)
    _range(BadTransfer, "a chunk's number", message.number, 0, NUMBER_MAX)
    _range(BadTransfer, "a window", message.window, 1, WINDOW_MAX)


def _abort(message: m.Abort, settings: Config) -> None:
    _range(BadTransfer, "a transfer's id", message.transfer, 0, SEQ_MAX)
    _text("An abort", message.code + message.text, 16_384)


def _repair_request(message: m.RepairRequest, settings: Config) -> None:
    check_name(BadTransfer, "a bucket's name", message.bucket, BUCKET_BYTES_MAX)
    _clock(BadTransfer, "a repair", message.clock, settings)
    _rows(message.keys, settings)


def _repair_reply(message: m.RepairReply, settings: Config) -> None:
    check_name(BadTransfer, "a bucket's name", message.bucket, BUCKET_BYTES_MAX)
    _clock(BadTransfer, "a repair", message.clock, settings)
    _rows(message.keys, settings)
    _rows(message.rows, settings)


def _members_update(message: m.MembersUpdate, settings: Config) -> None:
    _members(message.members, settings)


def _bye(message: m.Bye, settings: Config) -> None:
    _text("A Bye's reason", message.reason)
    _members(message.members, settings)
    _range(BadRecord, "an epoch", message.epoch, 0, SEQ_MAX)
    _range(BadRecord, "an incarnation", message.start, 0, SEQ_MAX)


def _holding_query(message: m.HoldingQuery, settings: Config) -> None:
    _members(message.members, settings)
    for clocks in message.owed:
        check_name(BadRecord, "a bucket's name", clocks.bucket, BUCKET_BYTES_MAX)
        _clock(BadRecord, "a handover", clocks.clock, settings)


def _holding_answer(message: m.HoldingAnswer, settings: Config) -> None:
    _members(message.members, settings)
    for bucket in (*message.buckets, *message.confirmed):
        check_name(BadRecord, "a bucket's name", bucket, BUCKET_BYTES_MAX)


def _patterns(patterns: Iterable[str]) -> None:
    for pattern in patterns:
        check_name(BadFrame, "a bucket pattern", pattern, 2 * NAME_BYTES_MAX)


def _edge_report(message: m.EdgeReport, settings: Config) -> None:
    _range(BadRecord, "a report's seq", message.seq, 1, SEQ_MAX)
    _members(message.members, settings)
    if message.grant is not None:
        _range(BadRecord, "a cluster", message.grant.cluster, 1, ID_MAX)
        _patterns(message.grant.read + message.grant.write)
    if len({entry.bucket for entry in message.buckets}) != len(message.buckets):
        raise BadRecord("A report lists a bucket twice.")
    for entry in message.buckets:
        check_name(BadRecord, "a bucket's name", entry.bucket, BUCKET_BYTES_MAX)
        for clock in (entry.clock, entry.synced, entry.floor):
            _clock(BadRecord, "a report", clock, settings)


def _edge_fetch(message: m.EdgeFetch, settings: Config) -> None:
    _range(BadTransfer, "a transfer's id", message.transfer, 1, SEQ_MAX)
    check_name(BadTransfer, "a bucket's name", message.bucket, BUCKET_BYTES_MAX)
    _clock(BadTransfer, "a fetch", message.since, settings)
    _clock(BadTransfer, "a fetch", message.upto, settings)
    _range(BadTransfer, "a page's size", message.bytes_max, 1, SEQ_MAX)
    if len(message.after) > SCAN_KEY_BYTES_MAX or bool(message.after) != bool(message.upto):
        raise BadTransfer("A fetch has an invalid resume point.")


_CHECKS: dict[type[m.Message], Callable[[Any, Config], None]] = {
    m.Hello: _hello,
    m.Refuse: _refuse,
    m.Announce: _announce,
    m.JoinRequest: _join_request,
    m.JoinAccept: _join_accept,
    m.JoinDone: _join_done,
    m.Pull: _pull,
    m.Part: _part,
    m.Credit: _credit,
    m.Abort: _abort,
    m.RepairRequest: _repair_request,
    m.RepairReply: _repair_reply,
    m.MembersUpdate: _members_update,
    m.Bye: _bye,
    m.EdgeReport: _edge_report,
    m.EdgeFetch: _edge_fetch,
    m.HoldingQuery: _holding_query,
    m.HoldingAnswer: _holding_answer,
}
