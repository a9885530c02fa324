"""Moves the entries of a table from before format 2.0 into blocks.

Each commit moves the first entries of an unpacked database, so the table is complete at all times: its content is the
blocks, followed by what is left unpacked. The last commit deletes the database. The blocks reuse the freed pages.
"""

from __future__ import annotations

from itertools import repeat
from operator import itemgetter, lt
from typing import Any

import lmdb

from crdtsync.kernels import BlockCursor, Entries, pairs_take
from crdtsync.storage.table.blocks import BadBlock, block_size, write_blocks

STEP_ENTRIES, STEP_BYTES = 100_000, 8 << 20  # a commit ends with the entry that reaches either


def move_some(env: lmdb.Environment, unpacked: Any, packed: Any) -> bool:
    """Make one commit. Return whether entries remain. Raises BadBlock, lmdb.Error."""
    size = block_size(env)
    with env.begin(write=True) as txn:
        pairs, more = pairs_take(txn.cursor(unpacked).iternext(), STEP_ENTRIES, STEP_BYTES)
        keys = list(map(itemgetter(0), pairs))
        moved = BlockCursor(txn.cursor(packed), (bytearray(1), bytearray(1)), BadBlock)
        # Sorting a corrupt key into place could overwrite another row without a trace.
        if not all(map(lt, [b"", *keys], keys)) or (keys and moved.set_range(keys[0])):
            raise BadBlock("its keys are out of order")
        entries = Entries()
        entries.add(pairs)
        write_blocks(txn, packed, size, entries, Entries())
        if not more:
            txn.drop(unpacked, delete=True)
        elif not all(map(txn.delete, keys, repeat(b""), repeat(unpacked))):
            raise BadBlock("its keys are out of order")
    return more
