"""A removal that is too large for one batch, done in steps."""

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
    """The place to empty with DELETE_STEP instead of a refused operation; raises `error` if that is no removal."""
    place = removed_by(*operation)
    if place is None:
        raise error
    try:
        yield place
    except CrdtsyncError as failure:
        failure.changed = "Part of the object may have been removed; repeat the call to remove the rest."
        raise


def remove_in_steps(backend: Backend, error: BatchTooLarge, operation: Operation) -> None:
    """Do what a removal was to do that was refused for its size."""
    with stepwise(error, operation) as place:
        cursor = None
        while (cursor := backend.call(DELETE_STEP, place, values.encode(cursor))) is not None:
            pass
