"""Corrects one flipped bit in the part of a block that its CRC covers.

CRC-32 tells one flipped bit from two in a block of the usual size. A wrong correction could still not invent a row,
because each value has a checksum over its key.
"""

from __future__ import annotations

import zlib
from functools import lru_cache

from crdtsync.storage.table.block_layout import FIXED, HEAD, SIZE_MAX


def corrected(block: bytes) -> bytes:
    """Return a corrupt block with the one bit flipped that satisfies its CRC, or unchanged if there is no such bit."""
    return _corrected_head(block[:SIZE_MAX]) + block[SIZE_MAX:]


@lru_cache(maxsize=64)  # the search takes milliseconds, and the block is read until a checkpoint rewrites it
def _corrected_head(head: bytes) -> bytes:
    data = bytearray(head)
    for at in range(min(len(head), max(_extent(data))) if len(head) >= FIXED else 0):
        for bit in range(8):
            data[at] ^= 1 << bit
            if HEAD.unpack_from(data)[0] == zlib.crc32(data[4 : _extent(data)[1]]):
                return bytes(data)
            data[at] ^= 1 << bit
    return head


def _extent(data: bytearray) -> tuple[int, int]:
    """Return where a block says that its offsets end, and where its values start."""
    count = HEAD.unpack_from(data)[1]
    at = FIXED + 2 * count
    return FIXED + 4 * count, int.from_bytes(data[at : at + 2], "little") if count else len(data)
