"""Splits a removal that is too large for one batch into steps."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from crdtsync.datatypes.removal import DELETE_STEP, removed_by
from crdtsync.errors import BatchTooLarge, CrdtsyncError
from crdtsync.handles.base import Backend
from crdtsync.handles.batches import Operation
from crdtsync.rows import values
from crdtsync.rows.keys import Place


@contextmanager
def stepwise(error: BatchTooLarge, operation: Operation) -> Iterator[Place]:
    """Yield the place to empty with DELETE_STEP in place of `operation`. Raises `error` if that is not a removal."""
    place = removed_by(*operation)
    if place is None:
        raise error
    try:
        yield place
    except CrdtsyncError as failure:
        failure.changed = "Part of the object may have been removed; repeat the call to remove the rest."
        raise


def remove_in_steps(backend: Backend, error: BatchTooLarge, operation: Operation) -> None:
    """Apply, in several batches, a removal that failed with BatchTooLarge."""
    with stepwise(error, operation) as place:
        cursor = None
        while (cursor := backend.call(DELETE_STEP, place, values.encode(cursor))) is not None:
            pass
