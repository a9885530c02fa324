"""Stored bytes that tests build by hand, following docs/reference/store-format.md."""

import struct
import zlib
from itertools import accumulate

from crdtsync.kernels import PACKED_RECORD, varint_encode


def raw(*parts):
    """Concatenate integers (as varints) and raw bytes."""
    return b"".join(part if isinstance(part, bytes) else varint_encode(part) for part in parts)


def encode_row(key, image):
    """Return the table's value for a row whose key is short enough to be stored as it is."""
    return struct.pack("<I", zlib.crc32(key + b"\0" + image)) + b"\0" + image


def record_pack(actor, first, stamp, fields):
    """Return the packed record of (name, payload) pairs."""
    texts = [raw(len(text), text) for field in fields for text in field]
    return raw(PACKED_RECORD, actor, first, stamp, len(fields), *texts)


def block_of_one(key, value, shape):
    """Return a block without bounds that holds one packed entry."""
    shapes = struct.pack("<HH", 18, len(shape)) + shape
    offsets = accumulate([0, 0, len(key), 0], initial=16 + len(shapes))
    covered = struct.pack("<6H", 1, *offsets) + shapes + key
    return struct.pack("<I", zlib.crc32(covered)) + covered + value
