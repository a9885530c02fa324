"""Encodes messages as frames and decodes them. Any input yields either valid messages or a BadFrame with the reason.

A frame is one gRPC message, a pb.Frame, that holds a batch of messages in order. Protobuf merges repeated fields, so
concatenated frames form a valid frame and batching is just b"".join.

Protobuf can turn two bytes of input into a 100-byte object, so the fields of a large frame are counted before it is
parsed. Columns and version vectors expand by less than nine times, and their lengths are checked before they become
Python objects.
"""

from __future__ import annotations

from google.protobuf.message import DecodeError

from crdtsync.errors import BadFrame, InvariantViolated, OversizedFrame
from crdtsync.kernels import push_pack, push_unpack
from crdtsync.replication.messages import Message, Part
from crdtsync.rows.packed import PackedRows
from crdtsync.transport import compression
from crdtsync.transport.codecs import CODECS, NUMBERS, READERS, part_rows
from crdtsync.transport.field_codecs import DEFAULT_LIMITS, Limits, bytes_field
from crdtsync.transport.pb import replication_pb2 as pb

WALK_BYTES = 64 * 1024  # smaller frames cannot hold enough fields to matter
SMALL_FIELDS = WALK_BYTES // 2  # the field budget for a batch of small messages
_MESSAGES = pb.Frame.MESSAGES_FIELD_NUMBER
_VARINT, _FIXED64, _BYTES, _FIXED32 = 0, 1, 2, 5
_DEPTH = 3  # frame, message, body: repeated messages occur no deeper


def encode(message: Message, compressed: int = 0) -> bytes:
    """Encode one message as a frame. Raises InvariantViolated if a field does not fit its type, which is a bug.

    `compressed` is the bit mask of a chunk's compressed columns, as returned by `compression.compress`.
    """
    kind = type(message)
    try:
        if isinstance(message, Part) and not compressed and (frame := _encode_small_push(message)):
            return frame
        pieces = [CODECS[kind][1](message).SerializeToString()]
        if isinstance(message, Part):
            pieces += part_rows(message, compressed)
    except (KeyError, TypeError, ValueError, OverflowError) as error:
        raise InvariantViolated(f"{kind.__name__} cannot be encoded: {error}.") from error
    return b"".join(bytes_field(_MESSAGES, *bytes_field(NUMBERS[kind], *pieces)))


def _encode_small_push(x: Part) -> bytes | None:
    """Return the frame of a small push that has only the usual fields. Return None if protobuf must encode it."""
    rows = x.rows
    if not (x.push and x.last and rows.count and len(rows.keys) + len(rows.images) <= WALK_BYTES):
        return None
    if x.number or x.synced or x.members or x.members_digest or x.writers or x.leased:
        return None
    if x.scan or x.scan_clock or x.scan_next:
        return None
    return push_pack(
        x.transfer, x.bucket, x.node, x.start, x.base, x.target, x.floor, x.stamp_floor,
        rows.actors, rows.count, rows.keys, rows.images,
    )  # fmt: skip


def _decode_small_push(frame: bytes, limits: Limits) -> Part | None:
    """Return the push in a frame that `_encode_small_push` made. Return None if protobuf must decode the frame."""
    fields = push_unpack(frame, limits.actors)
    if fields is None:
        return None
    transfer, bucket, node, start, base, target, floor, stamp_floor, actors, count, keys, images = fields
    return Part(
        transfer=transfer, bucket=bucket, push=True, node=node, start=start, number=0, base=base,
        rows=PackedRows(actors, count, keys, images), last=True, target=target, floor=floor, stamp_floor=stamp_floor,
    )  # fmt: skip


def decode(frame: bytes, limits: Limits = DEFAULT_LIMITS) -> Message:
    """Decode a frame that holds exactly one message. Raises BadFrame otherwise."""
    messages = decode_all(frame, limits)
    if len(messages) != 1:
        raise BadFrame(f"The frame holds {len(messages)} messages, not one.")
    return messages[0]


def decode_all(frame: bytes, limits: Limits = DEFAULT_LIMITS) -> list[Message]:
    """Decode the messages of a frame, in order. Raises BadFrame if there are none or any of them is invalid."""
    if len(frame) > limits.frame_bytes:
        raise OversizedFrame(f"The frame has {len(frame)} bytes; message_bytes_max is {limits.frame_bytes}.")
    if len(frame) > WALK_BYTES:
        _FieldCounter(frame, SMALL_FIELDS + limits.members + limits.buckets).scan(0, len(frame), _DEPTH)
    elif (push := _decode_small_push(frame, limits)) is not None:
        return [push]
    try:
        parsed = pb.Frame.FromString(frame)
    except (DecodeError, UnicodeDecodeError) as error:
        raise BadFrame(f"The frame of {len(frame)} bytes is not protobuf: {error}.") from error
    if not parsed.messages:
        raise BadFrame(f"The frame of {len(frame)} bytes holds no message.")
    compression.expand_parts(parsed, limits)
    return [_read(message, limits) for message in parsed.messages]


def _read(message: pb.Message, limits: Limits) -> Message:
    field = message.WhichOneof("body")
    if field is None:
        raise BadFrame("The frame holds a message of an unknown type.")
    return READERS[field](getattr(message, field), limits)


class _FieldCounter:
    """Counts the fields in the outer levels of a frame without parsing it into objects."""

    def __init__(self, frame: bytes, fields_max: int) -> None:
        self.frame, self.fields_max = frame, fields_max
        self.fields = 0

    def scan(self, start: int, end: int, depth: int) -> None:
        """Scan frame[start:end]. Raises BadFrame if it is not protobuf or has too many fields."""
        while start < end:
            self.fields += 1
            if self.fields > self.fields_max:
                raise BadFrame(f"The frame holds more than {self.fields_max} fields.")
            tag, start = self._varint(start, end)
            kind = tag & 7
            if kind == _BYTES:
                length, start = self._varint(start, end)
                if length > end - start:
                    raise BadFrame(f"A field at byte {start} claims {length} bytes, {end - start} are left.")
                if depth > 1 and (depth < _DEPTH or tag >> 3 == _MESSAGES):
                    self.scan(start, start + length, depth - 1)
                start += length
            elif kind == _VARINT:
                _, start = self._varint(start, end)
            elif kind == _FIXED64:
                start += 8
            elif kind == _FIXED32:
                start += 4
            else:
                raise BadFrame(f"A field at byte {start} has wire type {kind}.")
        if start != end:
            raise BadFrame(f"A field runs past byte {end}.")

    def _varint(self, start: int, end: int) -> tuple[int, int]:
        value = shift = 0
        while start < end and shift < 70:
            byte = self.frame[start]
            start += 1
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                return value, start
            shift += 7
        raise BadFrame(f"Unterminated varint at byte {start}.")
