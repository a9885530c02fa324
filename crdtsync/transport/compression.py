"""zstd compression of a chunk's row columns, used when both nodes advertise it in their Hello.

Only responses to anti-entropy requests are compressed here, because pushes are latency-sensitive. Each zstd frame
declares its decompressed size, which is checked before memory is allocated. The decompressed columns of one gRPC
message together must fit in `message_bytes_max`. A node without the `zstandard` package does not advertise compression
and receives plain columns.
"""

from __future__ import annotations

from typing import Any

import msgspec

from crdtsync.config import Config
from crdtsync.errors import BadFrame
from crdtsync.replication.messages import Part
from crdtsync.rows.packed import PackedRows
from crdtsync.transport.field_codecs import Limits
from crdtsync.transport.pb import replication_pb2 as pb

try:
    import zstandard
except ImportError:  # installed without its dependencies
    zstandard = None  # type: ignore[assignment]

COMPRESS_MIN_BYTES = 4 * 1024  # bytes of columns; a smaller chunk fits in a few packets anyway
LEVEL = 1  # zstd level; columns are repetitive, and catching up should not be CPU-bound
KEYS, IMAGES, RECORDS = 1, 2, 4  # the bits of pb.PackedRows.compressed
COLUMNS = {KEYS: "keys", IMAGES: "images", RECORDS: "records"}


def is_enabled(config: Config) -> bool:
    """Return whether a node with these settings sends and accepts compressed columns."""
    return config.compression != "off" and zstandard is not None


def should_compress(part: Part) -> bool:
    """Return whether a chunk is worth compressing: it is large and not a push."""
    return not part.push and len(part.rows.keys) + len(part.rows.images) + len(part.rows.records) >= COMPRESS_MIN_BYTES


def compress(rows: PackedRows) -> tuple[PackedRows, int]:
    """Compress each column that gets smaller. Return the rows and the bit mask of the compressed columns."""
    compressor: Any = zstandard.ZstdCompressor(level=LEVEL, write_checksum=True, write_content_size=True)
    smaller, bits = dict[str, bytes](), 0
    for bit, name in COLUMNS.items():
        column = getattr(rows, name)
        if column and len(compressed := compressor.compress(column)) < len(column):
            smaller[name], bits = compressed, bits | bit
    return msgspec.structs.replace(rows, **smaller), bits


def expand_parts(frame: pb.Frame, limits: Limits) -> None:
    """Decompress the columns of all chunks in a frame, in place.

    Raises BadFrame if a column is corrupt or their total size would exceed `limits.frame_bytes`.
    """
    remaining = limits.frame_bytes
    for message in frame.messages:
        if not message.HasField("part") or not message.part.rows.compressed:
            continue
        rows = message.part.rows
        if not limits.zstd or zstandard is None:
            raise BadFrame("part.rows is compressed, but this node did not advertise zstd.")
        if rows.compressed & ~sum(COLUMNS):
            raise BadFrame(f"part.rows.compressed is {rows.compressed}; the known bits are {list(COLUMNS)}.")
        for bit, name in COLUMNS.items():
            if rows.compressed & bit:
                column = _decompress(getattr(rows, name), remaining, f"part.rows.{name}")
                setattr(rows, name, column)
                remaining -= len(column)
        rows.compressed = 0


def _decompress(column: bytes, size_max: int, what: str) -> bytes:
    """Decompress a column, which must be exactly one zstd frame with a declared size from 1 to `size_max`."""
    try:
        size = zstandard.frame_content_size(column)
        if size < 1:  # -1: no declared size; 0: an empty or skippable frame
            raise BadFrame(f"{what} is compressed but does not declare its size.")
        if size > size_max:
            raise BadFrame(f"{what} would expand to {size} bytes; only {size_max} of message_bytes_max remain.")
        plain: bytes = zstandard.ZstdDecompressor().decompress(column, max_output_size=size, allow_extra_data=False)
    except zstandard.ZstdError as error:
        raise BadFrame(f"{what} ({len(column)} bytes) is not a valid zstd frame: {error}.") from error
    return plain
