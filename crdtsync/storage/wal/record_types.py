"""The WAL record types, encoded as MessagePack arrays. See "Record payloads" in docs/reference/store-format.md."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain
from typing import Any

import msgspec

from crdtsync.kernels import PACKED_RECORD, Entries, cell_at, pairs_pack, records_rows, row_context, slice_pack
from crdtsync.membership.records import Ballot, Holding, MemberRecord
from crdtsync.storage.table.encoding import pack, unpack

WRITE = 1  # bucket, actor, last seq, rows: local events; since WAL format 7, a row may be a packed record
JOIN = 2  # bucket, clock, floor, stamp floor, rows: a delta with its sender's version vector
COLLECT = 3  # bucket, floor, stamp floor, row keys, ms (absent before WAL format 6)
ACTORS = 4  # first index, ids
BUCKET = 5  # number, name, state
PUBLISH = 6  # cluster, id of the private actor (0: it never wrote), whether members are forgotten
MEMBERS = 7  # records
ADOPT = 8  # number of a hidden bucket, number of the bucket that it replaces
ROWS = 9  # bucket, rows: part of a snapshot transfer, or repaired rows; no version vector
START = 10  # the new incarnation number
STAGED = 11  # number of a hidden bucket, state of its snapshot transfer (None: aborted), rows
ANSWER = 12  # request, bucket (0: nothing changed), actor, last seq, rows: a write with an idempotency key
RUN = 13  # bucket, actor, row key, row after the first step; the last step follows in the record's slots
DROP = 20  # member records, numbers of the buckets that the node no longer holds
KEEP = 21  # number of a bucket that a full resync does not replace after all

_encoder = msgspec.msgpack.Encoder()


def rows_flat(rows: dict[bytes, bytes | None]) -> list[bytes | None]:
    """Flatten rows to key, row, key, row, ... None marks a garbage-collected row."""
    return list(chain.from_iterable(rows.items()))


def rows_of(items: list[bytes]) -> dict[bytes, bytes | None]:
    """Decode the output of `rows_flat`, with the rows of its fields in the place of each packed record."""
    pairs = list(zip(items[::2], items[1::2], strict=True))
    records = {key: image for key, image in pairs if image and image[0] == PACKED_RECORD}
    rows: dict[bytes, bytes | None] = {key: image for key, image in pairs if key not in records}
    rows.update(zip(*records_rows(records), strict=True))
    return rows


def rows_head(rows: int) -> bytes:
    """Return the MessagePack head of a flat list of so many rows."""
    count = 2 * rows
    if count < 16:
        return bytes((0x90 | count,))
    return b"\xdc" + count.to_bytes(2, "big") if count < 1 << 16 else b"\xdd" + count.to_bytes(4, "big")


def members_flat(records: list[MemberRecord]) -> list[list[Any]]:
    """Encode member records as plain lists."""
    return [_member_flat(record) for record in records]


def _member_flat(record: MemberRecord) -> list[Any]:
    flat = [record.node, record.epoch, record.state, record.address, record.start]
    if record.revision or record.holding is not None:  # most members have never voted
        ballot = record.ballot
        flat += [record.revision, None if ballot is None else list(msgspec.structs.astuple(ballot))]
    if record.holding is not None:
        flat.append(list(msgspec.structs.astuple(record.holding)))
    return flat


def members_of(items: list[list[Any]]) -> list[MemberRecord]:
    """Decode the output of `members_flat`."""
    return [_member_of(*item) for item in items]


def _member_of(
    node: str, epoch: int, state: str, address: str, start: int, revision: int = 0, ballot: list[Any] | None = None,
    holding: list[Any] | None = None,
) -> MemberRecord:  # fmt: skip
    vote = None if ballot is None else Ballot(*ballot)
    return MemberRecord(node, epoch, state, address, start, revision, vote, holding=holding_of(holding))


def holding_of(flat: list[Any] | None) -> Holding | None:
    """Decode the holding of a member record."""
    if flat is None:
        return None
    wanted, ready, serial, drops, lost = flat
    return Holding(tuple(wanted), tuple(ready), serial, drops, tuple(lost))


def run_as_write(data: bytes, step: tuple[int, int, int]) -> bytes:
    """Convert a RUN payload and its last step (seq, increments, decrements) to the equivalent WRITE payload."""
    _, bucket, actor, rowkey, image = unpack(data)
    seq, ups, downs = step
    if seq > dict(row_context(image))[actor]:
        image = cell_at(image, actor, seq, ups, downs)
    return payload(WRITE, bucket, actor, seq, [rowkey, image])


def payload(*items: Any) -> bytes:
    """Encode a payload: its record type, then its fields."""
    return pack(items)


def collect_payload(bucket: int, floor: list[int], stamp_floor: int, rowkeys: list[bytes], ms: int) -> bytes:
    """Encode a COLLECT payload. Avoids `pack`: msgspec 0.23 crashes if it runs out of memory growing its buffer."""
    buffer = bytearray()
    _encoder.encode_into((COLLECT, bucket, floor, stamp_floor, rowkeys, ms), buffer)
    return bytes(buffer)


def payload_of(
    keys: list[bytes], images: Sequence[bytes | None], *items: Any, records: dict[bytes, bytes] | None = None
) -> bytes:
    """Encode a payload of `items` followed by rows, and then packed `records`, in the layout of `rows_flat`."""
    head = pack((*items, msgspec.Raw(rows_head(len(keys) + len(records or ())))))  # ends with the array's header
    return pairs_pack(keys, images if type(images) is list else list(images), head, records)


def payload_of_slice(rows: Entries, *items: Any) -> bytes:
    """Like `payload_of`, for the rows of a packed slice."""
    return slice_pack(rows, pack((*items, msgspec.Raw(rows_head(len(rows))))))
