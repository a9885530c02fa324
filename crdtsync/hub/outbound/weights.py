"""Keeps a batch of writes small in memory when its records have large values."""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.hub import state
from crdtsync.hub.pieces import MARK, Reference
from crdtsync.hub.records.stored import read_published
from crdtsync.hub.state import Rows

LARGE_BYTES_MAX = 8 << 20  # of the large values in one batch


def fitting(rows: Rows, entity: str, keys: Sequence[str]) -> int:
    """How many of the first records go into one batch; at least one."""
    if len(keys) == 1 or rows.get(state.LARGE + entity) is None:
        return len(keys)
    total = 0
    for number, row in enumerate(rows.packed(state.merged_prefix(entity), keys)):
        if row is not None and MARK in row:
            references = map(Reference.parse, read_published(row).values.values())
            total += sum(reference.size for reference in references if reference)
            if total > LARGE_BYTES_MAX:
                return max(number, 1)
    return len(keys)
