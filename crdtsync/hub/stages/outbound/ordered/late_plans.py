"""Guards the plans that are made after the start of a turn: for retries, dead letters and the parents of refused rows.

A flow without a window writes a record as it is now.  If that has changed since the turn took its changes, the write
would bring a part of a later transaction.  Such a record is left to the next turn, which has the other parts.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager

from crdtsync.hub.stages.outbound.batches import Part
from crdtsync.hub.stages.outbound.ordered.log_places import LogPlaces


class LatePlans:
    def __init__(self, lock: AbstractContextManager[None], places: LogPlaces | None) -> None:
        """Without `places` it lets all records pass."""
        self._lock, self._places = lock, places

    @contextmanager
    def unchanged(self, part: Part, keys: list[str], *, force: bool) -> Iterator[list[str]]:
        """Postpone the records that have changed, and keep the others from changing while they are planned."""
        if self._places is None or not (keys and part.delivery.writes_present):
            yield keys
            return
        with self._lock:
            changed = self._places.changed_later(part.delivery)
            part.delivery.postpone(part.due, [key for key in keys if key in changed], part.attempts, force=force)
            yield [key for key in keys if key not in changed]
