"""Recovers the entries of a block, even if its structure is corrupt."""

from __future__ import annotations

import contextlib
import struct
from collections.abc import Callable
from itertools import pairwise

from crdtsync.kernels.pure.blocks import FIXED, HEAD, KEY_MAX, Block
from crdtsync.storage.table.flipped_bits import corrected
from crdtsync.storage.table.kv import Pairs

Decode = Callable[[bytes, bytes], object]  # returns None for a key and value that fail their checksum


def block_entries(bound: bytes, block: bytes, decode: Decode) -> Pairs:
    """Return all entries of an intact block, or those of a corrupt one that their own checksums confirm.

    `bound` is the block's LMDB key. The number of entries also follows from the first offset, and the keys' prefix
    usually begins one of the bounds, so a corrupt byte rarely costs more than two entries.
    """
    with contextlib.suppress(ValueError):
        return Block(block).pairs()
    with contextlib.suppress(ValueError):
        return Block(corrected(block)).pairs()
    if len(block) < FIXED:
        return []
    stated, first_offset = struct.unpack_from("<HH", block, 4)
    found: dict[bytes, bytes] = {}
    for count in {stated, (first_offset - FIXED) // 4}:
        if 0 < count <= (len(block) - FIXED) // 4:
            found.update(_confirmed(bound, block, count, decode))
    return sorted(found.items())


def _confirmed(bound: bytes, block: bytes, count: int, decode: Decode) -> Pairs:
    offsets = [*struct.unpack_from(f"<{3 + 2 * count}H", block, HEAD.size), len(block)]
    low, _, prefix, *rest = (block[start:end] for start, end in pairwise(offsets))
    entries = list(zip(rest[:count], rest[count:], strict=True))
    samples = entries[0], entries[count // 2], entries[-1]
    stems = {prefix, *(key[:size] for key in (bound, low[:KEY_MAX]) for size in range(len(key) + 1))}
    likely = [stem for stem in stems if any(decode(stem + suffix, value) is not None for suffix, value in samples)]
    pairs = ((stem + suffix, value) for stem in likely for suffix, value in entries)
    return [pair for pair in pairs if decode(*pair) is not None]
