"""Keeps a batch of writes small in memory when its records are wide, or have large values."""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.hub.records.stored import read_published
from crdtsync.hub.store import state
from crdtsync.hub.store.pieces import MARK, Reference
from crdtsync.hub.store.state import Rows

LARGE_BYTES_MAX = 8 << 20  # of the large values in one batch
CALL_BYTES_MAX = 4 << 20  # of the records in one call of a database or a cache, roughly
SAMPLES = 4  # rows that stand for a batch, at least
SAMPLE_STEP_MAX = 100


def fitting(rows: Rows, entity: str, keys: Sequence[str]) -> int:
    """How many of the first records go into one batch; at least one."""
    if len(keys) == 1 or rows.get(state.LARGE + entity) is None:
        return len(keys)
    total = 0
    for number, row in enumerate(rows.packed(state.merged_prefix(entity), keys)):
        if row is not None and MARK in row:
            total += _large_bytes(row)
            if total > LARGE_BYTES_MAX:
                return max(number, 1)
    return len(keys)


def fitting_one_call(rows: Rows, entity: str, keys: Sequence[str]) -> int:
    """`fitting` for a database or a cache, whose batches are long."""
    count = fitting(rows, entity, keys)
    return max(1, count * CALL_BYTES_MAX // max(_sampled_bytes(rows, entity, keys[:count]), CALL_BYTES_MAX))


def weight(rows: Rows, entity: str, keys: Sequence[str]) -> int:
    """Roughly the bytes of the records of a batch.  Few small ones count as nothing."""
    prefix = state.merged_prefix(entity)
    if rows.get(state.LARGE + entity) is not None:
        return sum(len(row) + (_large_bytes(row) if MARK in row else 0) for row in rows.packed(prefix, keys) if row)
    return _sampled_bytes(rows, entity, keys)


def _sampled_bytes(rows: Rows, entity: str, keys: Sequence[str]) -> int:
    if len(keys) <= SAMPLES:
        return 0
    sample = rows.packed(state.merged_prefix(entity), keys[:: min(len(keys) // SAMPLES, SAMPLE_STEP_MAX)])
    return sum(map(len, filter(None, sample))) * len(keys) // len(sample)


def _large_bytes(row: bytes) -> int:
    references = map(Reference.parse, read_published(row).values.values())
    return sum(reference.size for reference in references if reference)
