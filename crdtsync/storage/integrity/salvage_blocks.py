"""Recovers the entries of a block, even if its structure is corrupt."""

from __future__ import annotations

import contextlib
import struct
from collections.abc import Callable

from crdtsync.storage.table.block_layout import FIXED, StoredEntry, block_pairs, split_block
from crdtsync.storage.table.encoding import KEY_MAX
from crdtsync.storage.table.flipped_bits import corrected
from crdtsync.storage.table.kv import Pairs

Decode = Callable[[bytes, bytes], object]  # returns None for a key and value that fail their checksum


def block_entries(bound: bytes, block: bytes, decode: Decode) -> Pairs:
    """Return all entries of an intact block, or those of a corrupt one that their own checksums confirm.

    `bound` is the block's LMDB key. The number of entries also follows from the offset of the first string or of the
    first shape, and the keys' prefix usually begins one of the bounds. A corrupt byte thus rarely costs more than two
    entries, unless it is in a shape that many share.
    """
    with contextlib.suppress(ValueError):
        return block_pairs(block)
    with contextlib.suppress(ValueError):
        return block_pairs(corrected(block))
    if len(block) < FIXED:
        return []
    stated, first_offset = struct.unpack_from("<HH", block, 4)
    found: dict[bytes, bytes] = {}
    for count in {stated, (first_offset - FIXED) // 4, *_counts_with_shapes(block, first_offset)}:
        if 0 < count <= (len(block) - FIXED) // 4:
            found.update(_confirmed(bound, block, count, decode))
    return sorted(found.items())


def _counts_with_shapes(block: bytes, first_offset: int) -> list[int]:
    """Return each number of entries for which the first packed one would have its shape where the shapes begin."""
    numbers = struct.unpack_from(f"<{min(first_offset, len(block)) // 2}H", block)
    return [
        count
        for count in range(1, (2 * len(numbers) - FIXED) // 6)
        if next(filter(None, numbers[FIXED // 2 + 2 * count : FIXED // 2 + 3 * count]), 0) == FIXED + 6 * count
    ]


def _confirmed(bound: bytes, block: bytes, count: int, decode: Decode) -> Pairs:
    low, prefix, entries = split_block(block, count)
    samples = entries[0], entries[count // 2], entries[-1]
    stems = {prefix, *(key[:size] for key in (bound, low[:KEY_MAX]) for size in range(len(key) + 1))}
    likely = [stem for stem in stems if any(_intact(stem, entry, decode) for entry in samples)]
    return [pair for stem in likely for entry in entries for pair in _intact(stem, entry, decode)]


def _intact(stem: bytes, entry: StoredEntry, decode: Decode) -> Pairs:
    """Return the intact entries that a stored one stands for. Its shape may be garbage even if it is not packed."""
    entry = entry._replace(key=stem + entry.key)
    pairs = [(entry.key, entry.value), *(entry.pairs() if entry.shape else [])]
    return [pair for pair in pairs if decode(*pair) is not None]
