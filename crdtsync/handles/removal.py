"""Splits large removals into steps: that of an object which is too large for one batch, and that of many keys."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from crdtsync.datatypes import map, orset, pncounter
from crdtsync.datatypes.registry import everything_under
from crdtsync.datatypes.removal import DELETE, DELETE_STEP
from crdtsync.errors import BatchTooLarge, CrdtsyncError, InvalidKey
from crdtsync.handles.base import Backend, Operation
from crdtsync.rows import values
from crdtsync.rows.keys import Place, check_prefix
from crdtsync.rows.txn import Verb

# Keys that `delete_prefix` deletes in one batch, during which other writers wait. The keys of a smaller batch would
# enter the object cache (see PAGE_OPERATIONS in native/drafts.pxi).
KEYS_AT_ONCE = 500


def _removed_by(verb: Verb, place: Place, argument: Any) -> Place | None:
    """Return the place that an operation empties if it does nothing else, so DELETE_STEP can replace it; or None."""
    if verb in (map.REMOVE, map.DELETE_FIELD):
        return place.slot(argument)
    return place if verb in (DELETE, map.CLEAR, orset.CLEAR, pncounter.RESET) else None


@contextmanager
def stepwise(error: BatchTooLarge, operation: Operation) -> Iterator[Place]:
    """Yield the place to empty with DELETE_STEP in place of `operation`. Raises `error` if that is not a removal."""
    place = _removed_by(*operation)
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


class PrefixRemoval:
    """One call of `delete_prefix`. It counts the deleted keys, and adds that count to any error of its `with` block."""

    def __init__(self, prefix: str, everything: bool) -> None:
        """Raises InvalidKey for an invalid prefix, and for an empty one without `everything`."""
        if not check_prefix(prefix) and not everything:
            hint = "Pass everything=True to delete all keys of the bucket."
            raise InvalidKey("The prefix is empty, so it matches every key.", hint=hint)
        self.deleted = 0

    @staticmethod
    def operations(keys: list[str]) -> list[Operation]:
        """Return the operations that delete these keys."""
        return [(DELETE, everything_under(key), None) for key in keys]

    def __enter__(self) -> PrefixRemoval:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if isinstance(error, CrdtsyncError) and self.deleted:
            error.changed = f"At least {self.deleted:,} of the keys were deleted; repeat the call to delete the rest."
