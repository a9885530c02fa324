"""Takes a block apart without verifying it, for code that corrects, salvages or simulates corrupt ones.

All other code reads blocks through `BlockCursor`. "Blocks" in docs/reference/store-format.md specifies the layout.
"""

from __future__ import annotations

import struct
from itertools import pairwise
from typing import NamedTuple

from crdtsync.kernels import LENGTH, Entries, block_head, puts_unpack

HEAD = struct.Struct("<IH")  # crc, number of entries
FIXED = HEAD.size + 3 * 2  # bytes of a block besides its strings and the offsets of its entries
SIZE_MAX = 32768  # of the size that blocks are filled to; offsets have 16 bits
PACKED_PUT = b"\xff"  # follows the length of the shape in the put of a packed entry


class StoredEntry(NamedTuple):
    """An entry as a block stores it. It is packed if it has a shape."""

    key: bytes
    value: bytes
    shape: bytes = b""

    def as_put(self) -> tuple[bytes, bytes]:
        """Return the key and the value with which a commit puts this entry as it is."""
        head = LENGTH.pack(len(self.shape)) + PACKED_PUT + self.shape if self.shape else b""
        return self.key, head + self.value

    def pairs(self) -> list[tuple[bytes, bytes]]:
        """Return the entries that this one stands for. If it is corrupt, they fail their checksums."""
        if not self.shape:
            return [(self.key, self.value)]
        puts = Entries()
        puts.add([self.as_put()])
        unpacked = puts_unpack(puts)
        return list(unpacked.pairs(0, len(unpacked)))


def split_block(block: bytes, count: int) -> tuple[bytes, bytes, list[StoredEntry]]:
    """Return the lower bound, the keys' prefix, and the entries without that prefix, if the block has `count`."""
    offsets = [*struct.unpack_from(f"<{3 + 2 * count}H", block, HEAD.size), len(block)]
    low, _, prefix, *rest = (block[start:end] for start, end in pairwise(offsets))
    shapes = [b""] * count
    if FIXED + 6 * count <= min(offsets[0], len(block)):
        shapes = [_shape_at(block, at) for at in struct.unpack_from(f"<{count}H", block, FIXED + 4 * count)]
    return low, prefix, list(map(StoredEntry, rest[:count], rest[count:], shapes))


def _shape_at(block: bytes, at: int) -> bytes:
    """Return the shape at an offset, or b"" if there is none."""
    end = at + 2 + int.from_bytes(block[at : at + 2], "little")
    return block[at + 2 : end] if at and end <= len(block) else b""


def stored_entries(block: bytes) -> list[StoredEntry]:
    """Return the entries of a block, with the packed ones still packed. Raises ValueError if the block is corrupt."""
    _, prefix, entries = split_block(block, block_head(block)[2])
    return [entry._replace(key=prefix + entry.key) for entry in entries]


def block_pairs(block: bytes) -> list[tuple[bytes, bytes]]:
    """Like `stored_entries`, but unpacked."""
    return [pair for entry in stored_entries(block) for pair in entry.pairs()]
