"""Codecs of the fields that several messages share: strings, version vectors, member records, rows and settings.

Encoders trust their input and decoders do not. Each decoder takes the protobuf value, the limits and the field's name
(`what`), and raises BadFrame with that name. Lengths are checked before anything is copied.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import Any

import msgspec

from crdtsync.config import PATTERNS_MAX, Config
from crdtsync.errors import BadFrame
from crdtsync.membership.records import EVICTED, EXPIRED, JOINING, LEFT, MEMBER, Ballot, Holding, MemberRecord
from crdtsync.replication.messages import Clock
from crdtsync.rows.packed import NO_ROWS, PackedRows
from crdtsync.transport.pb import replication_pb2 as pb

SEQ_MAX = 2**63 - 1  # seqs, counts and epochs; ids and stamps use all 64 bits
NAME_BYTES = 255  # node names and addresses, UTF-8
BUCKET_BYTES = 64
CODE_BYTES = 64  # machine-readable codes
TEXT_BYTES = 4096  # human-readable text
SETTINGS_MAX = 64
KINDS_MAX = 64
FEATURES_BYTES = 4096  # all features of one node
_FEATURES = re.compile(r"[!-~]{1,64}( [!-~]{1,64})*")

MEMBER_STATES: dict[str, pb.MemberState] = {
    JOINING: pb.MEMBER_STATE_JOINING,
    MEMBER: pb.MEMBER_STATE_MEMBER,
    LEFT: pb.MEMBER_STATE_LEFT,
    EVICTED: pb.MEMBER_STATE_EVICTED,
    EXPIRED: pb.MEMBER_STATE_EXPIRED,
}
_KEYS, _IMAGES = pb.PackedRows.KEYS_FIELD_NUMBER, pb.PackedRows.IMAGES_FIELD_NUMBER
_RECORDS = pb.PackedRows.RECORDS_FIELD_NUMBER
Fields = dict[str, Any]  # a nested message; building it as a protobuf object would cost an extra encode and decode
MEMBER_STATE_NAMES = {number: name for name, number in MEMBER_STATES.items()}


class Limits(msgspec.Struct, frozen=True):
    """The size limits that a receiver enforces. Config explains each one."""

    frame_bytes: int
    actors: int
    members: int
    buckets: int
    zstd: bool = True  # whether compressed chunks are accepted

    @classmethod
    def of(cls, config: Config) -> Limits:
        """Return the limits for a node's settings."""
        return cls(
            config.message_bytes_max, config.actors_per_part_max, config.records_max, config.bucket_names_max,
            config.compression != "off",
        )  # fmt: skip


DEFAULT_LIMITS = Limits.of(Config())


# ---- strings


def read_text(text: str, what: str, limit: int = TEXT_BYTES) -> str:
    """Validate a string of at most `limit` UTF-8 bytes."""
    if len(text) > limit or (not text.isascii() and len(text.encode()) > limit):
        raise BadFrame(f"{what} is longer than {limit} bytes.")
    return text


def read_name(name: str, what: str, limit: int = NAME_BYTES) -> str:
    """Validate a name: non-empty, without NUL, and at most `limit` UTF-8 bytes."""
    if not name:
        raise BadFrame(f"{what} is empty.")
    if "\0" in name:
        raise BadFrame(f"{what} contains NUL.")
    return read_text(name, what, limit)


def read_bucket(name: str, what: str) -> str:
    """Validate a bucket name."""
    return read_name(name, what, BUCKET_BYTES)


def truncate_text(text: str) -> str:
    """Truncate human-readable text to TEXT_BYTES, and replace characters that UTF-8 cannot encode."""
    return text.encode("utf-8", "replace")[:TEXT_BYTES].decode("utf-8", "ignore")


def read_number(number: int, what: str) -> int:
    """Validate a counter or sequence number, which must be below 2^63."""
    if number > SEQ_MAX:
        raise BadFrame(f"{what} is {number}; it must be below 2^63.")
    return number


# ---- version vectors


def put_clock(clock: Clock) -> Fields | None:
    """Encode a version vector. An empty one is omitted."""
    return {"actors": clock.keys(), "seqs": clock.values()} if clock else None


def read_clock(clock: pb.Clock, limits: Limits, what: str) -> Clock:
    """Decode a version vector, {actor: seq}. Actors are unique and not 0; seqs range from 1 to 2^63 - 1."""
    actors, seqs = clock.actors, clock.seqs
    if len(actors) != len(seqs):
        raise BadFrame(f"{what} has {len(actors)} actors and {len(seqs)} seqs.")
    if len(actors) > limits.actors:
        raise BadFrame(f"{what} names {len(actors)} actors, more than {limits.actors}.")
    found = dict(zip(actors[:], seqs[:], strict=False))
    if not found:
        return found
    if len(found) != len(actors):
        raise BadFrame(f"{what} names an actor twice.")
    if 0 in found:
        raise BadFrame(f"{what} names actor 0.")
    if min(found.values()) < 1 or max(found.values()) > SEQ_MAX:
        raise BadFrame(f"{what} has a seq outside 1 to 2^63 - 1.")
    return found


# ---- writers


def put_writers(writers: dict[int, str]) -> Fields | None:
    """Encode {actor: node name}. An empty map is omitted."""
    if not writers:
        return None
    nodes = {node: position for position, node in enumerate(dict.fromkeys(writers.values()))}
    return {"actors": writers.keys(), "positions": [nodes[node] for node in writers.values()], "nodes": list(nodes)}


def read_writers(writers: pb.Writers, limits: Limits, what: str) -> dict[int, str]:
    """Decode {actor: node name}. Actors are unique and not 0."""
    actors, positions = writers.actors, writers.positions
    if not len(writers.nodes) <= len(positions) == len(actors) <= limits.actors:
        raise BadFrame(f"{what} has {len(actors)} actors, {len(positions)} positions and {len(writers.nodes)} nodes.")
    nodes = [read_name(node, f"{what}.nodes") for node in writers.nodes]
    if max(positions, default=-1) >= len(nodes):
        raise BadFrame(f"{what} has a position beyond its nodes.")
    found = {actor: nodes[position] for actor, position in zip(actors, positions, strict=True)}
    if len(found) != len(actors) or 0 in found:
        raise BadFrame(f"{what} names an actor twice, or actor 0.")
    return found


# ---- members


def read_features(text: str, what: str) -> tuple[str, ...]:
    """Decode space-separated printable ASCII names into a sorted tuple without duplicates."""
    features = _split_features(read_text(text, what, FEATURES_BYTES))
    if features is None:
        raise BadFrame(f"{what} is not a list of names of 1 to 64 printable ASCII characters.")
    return features


@lru_cache(maxsize=16)  # a cluster runs few versions, and their records share one tuple each
def _split_features(text: str) -> tuple[str, ...] | None:
    return tuple(sorted(set(text.split()))) if not text or _FEATURES.fullmatch(text) else None


def put_members(members: Iterable[MemberRecord]) -> list[Fields]:
    """Encode member records. A feature list equal to the last one written out is replaced by `same_features`."""
    encoded: list[Fields] = []
    last_features: tuple[str, ...] = ()
    for record in members:
        fields = {
            "node": record.node, "epoch": record.epoch, "state": MEMBER_STATES[record.state],
            "address": record.address, "start": record.start, "revision": record.revision,
            "ballot": None if record.ballot is None else msgspec.structs.asdict(record.ballot),
        }  # fmt: skip
        if record.holding is not None:
            fields["holding"] = put_holding(record.holding)
        if record.features and record.features == last_features:
            fields["same_features"] = True
        elif record.features:
            fields["features"], last_features = " ".join(record.features), record.features
        encoded.append(fields)
    return encoded


def read_members(members: Sequence[pb.MemberRecord], limits: Limits, what: str) -> tuple[MemberRecord, ...]:
    """Decode member records. A node may appear only once."""
    if len(members) > limits.members:
        raise BadFrame(f"{what} has {len(members)} records, more than {limits.members}.")
    found: list[MemberRecord] = []
    last_features: tuple[str, ...] = ()
    for record in members:
        if record.features:
            last_features = read_features(record.features, f"{what}.features")
        features = last_features if record.features or record.same_features else ()
        found.append(_read_member(record, features, limits, what))
    if len({record.node for record in found}) != len(found):
        raise BadFrame(f"{what} names a node twice.")
    return tuple(found)


def _read_member(record: pb.MemberRecord, features: tuple[str, ...], limits: Limits, what: str) -> MemberRecord:
    state = MEMBER_STATE_NAMES.get(record.state)
    if state is None:
        raise BadFrame(f"{what} has a record with state {record.state}, which is not a known state.")
    return MemberRecord(
        node=read_name(record.node, f"{what}.node"),
        epoch=read_number(record.epoch, f"{what}.epoch"),
        state=state,
        address=read_text(record.address, f"{what}.address", NAME_BYTES),
        start=read_number(record.start, f"{what}.start"),
        revision=read_number(record.revision, f"{what}.revision"),
        ballot=_read_ballot(record.ballot, f"{what}.ballot") if record.HasField("ballot") else None,
        features=features,
        holding=read_holding(record.holding, limits, f"{what}.holding") if record.HasField("holding") else None,
    )


def put_holding(holding: Holding) -> Fields:
    """Encode a member's holding."""
    lists = {name: "\0".join(getattr(holding, name)) for name in ("wanted", "ready", "lost")}
    return {**lists, "serial": holding.serial, "drops": holding.drops}


def read_holding(holding: pb.Holding, limits: Limits, what: str) -> Holding:
    """Decode a member's holding. Besides a user's patterns, it may name every bucket of the node."""
    most = 2 * (limits.buckets + PATTERNS_MAX)
    wanted, ready, lost = (
        read_names(getattr(holding, name), most, f"{what}.{name}", BUCKET_BYTES + 1)
        for name in ("wanted", "ready", "lost")
    )
    serial, drops = read_number(holding.serial, f"{what}.serial"), read_number(holding.drops, f"{what}.drops")
    return Holding(wanted, ready, serial, drops, lost)


def read_names(text: str, most: int, what: str, limit: int = BUCKET_BYTES) -> tuple[str, ...]:
    """Decode at most `most` names that NUL separates."""
    if text.count("\0") >= most:
        raise BadFrame(f"{what} has more than {most} entries.")
    return tuple(read_name(name, what, limit) for name in text.split("\0")) if text else ()


def _read_ballot(ballot: pb.Ballot, what: str) -> Ballot:
    return Ballot(
        proposer=read_name(ballot.proposer, f"{what}.proposer"),
        epoch=read_number(ballot.epoch, f"{what}.epoch"),
        start=read_number(ballot.start, f"{what}.start"),
        number=read_number(ballot.number, f"{what}.number"),
        victim=read_name(ballot.victim, f"{what}.victim"),
        victim_epoch=read_number(ballot.victim_epoch, f"{what}.victim_epoch"),
        config=ballot.config,
        absent=read_number(ballot.absent, f"{what}.absent"),
    )


# ---- rows


def put_rows(rows: PackedRows) -> pb.PackedRows | None:
    """Encode row columns. NO_ROWS is omitted."""
    if rows == NO_ROWS:
        return None
    return pb.PackedRows(actors=rows.actors, count=rows.count, keys=rows.keys, images=rows.images)


def rows_field(number: int, rows: PackedRows, compressed: int) -> list[bytes]:
    """Serialize rows as field `number`. Return a list of byte strings, to avoid copying megabytes of columns.

    `compressed` is the bit mask of the columns that are already compressed, as in pb.PackedRows.
    """
    if rows == NO_ROWS:
        return []
    head = pb.PackedRows(actors=rows.actors, count=rows.count, compressed=compressed, record_rows=rows.record_rows)
    columns = [*bytes_field(_KEYS, rows.keys), *bytes_field(_IMAGES, rows.images)]
    if rows.records:
        columns += bytes_field(_RECORDS, rows.records)
    return bytes_field(number, head.SerializeToString(), *columns)


def bytes_field(number: int, *pieces: bytes) -> list[bytes]:
    """Serialize a length-delimited field as a list of byte strings."""
    return [varint(number << 3 | 2), varint(sum(map(len, pieces))), *pieces]


@lru_cache(maxsize=1024)  # tags, and the lengths of small messages
def varint(number: int) -> bytes:
    """Encode an unsigned LEB128 number."""
    out = bytearray()
    while number > 0x7F:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    out.append(number)
    return bytes(out)


def read_rows(rows: pb.PackedRows, limits: Limits, what: str, pieces: bool = False) -> PackedRows:
    """Decode row columns, checking the actor order and the row count. The kernels validate the contents.

    `pieces` allows a fragment: encoded rows sent ahead of their keys (replication/sync/fragments.py).
    """
    keys, images, count = rows.keys, rows.images, rows.count
    if rows.compressed:  # a chunk's columns have already been decompressed
        raise BadFrame(f"{what} has compressed columns, which only part.rows may have.")
    if len(rows.actors) > limits.actors:
        raise BadFrame(f"{what} names {len(rows.actors)} actors, more than {limits.actors}.")
    actors = tuple(rows.actors)
    if actors and actors[0] == 0:
        raise BadFrame(f"{what} names actor 0.")
    if any(map(int.__ge__, actors, actors[1:])):
        raise BadFrame(f"{what} has actors that are not ascending.")
    if 2 * count > len(keys):  # the key column holds two lengths per row
        raise BadFrame(f"{what} claims {count} rows in {len(keys)} bytes of keys.")
    if count == 0 and (keys or (images and not pieces)):
        raise BadFrame(f"{what} has columns but no rows.")
    return PackedRows(actors, count, keys, images, rows.records, rows.record_rows)


# ---- settings


def put_settings(settings: dict[str, int]) -> list[Fields]:
    return [{"name": name, "value": value} for name, value in settings.items()]


def read_settings(settings: Sequence[pb.Setting], what: str) -> dict[str, int]:
    """Decode {name: value}. Names are unique."""
    if len(settings) > SETTINGS_MAX:
        raise BadFrame(f"{what} has {len(settings)} entries, more than {SETTINGS_MAX}.")
    found = {read_name(entry.name, what, CODE_BYTES): read_number(entry.value, what) for entry in settings}
    if len(found) != len(settings):
        raise BadFrame(f"{what} names a setting twice.")
    return found
