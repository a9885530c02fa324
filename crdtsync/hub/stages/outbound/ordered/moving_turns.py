"""Keeps transactions whole while rows change their keys.

Moves take time, and a flow without a window writes records as they are now.  After the moves, a due record may have a
part of a later transaction.  So a turn that moves rows leaves its records to the next, which takes all that has arrived
and plans it at once.  That one moves rows too if a due record cannot be written before its own move has ended.
"""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.hub.stages.outbound.batches import LINGER, Dues
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.support.clock import Clock

WAIT_SECONDS = 5.0  # of moves, after which the due records are written without those that are still moving


class MovingTurns:
    """Serves one delivery loop."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._waited = 0.0  # s that moves have taken since records were last written
        self._began = 0.0  # the turn that is under way
        self._moving: dict[Delivery, set[str]] = {}  # the due keys that the last turn of moves has looked at

    def moves_first(self, dues: Dues, renaming: Sequence[Delivery]) -> bool:
        """Return whether a turn that has taken its changes moves rows.  Otherwise it writes its records."""
        self._began = self._clock.monotonic()
        before, self._moving = self._moving, {each: each.moving_keys(dues[each]) for each in renaming}
        can_arrive = any(
            each.has_moves_under_way or not keys.issubset(before.get(each, ()))
            for each, keys in self._moving.items()
            if keys
        )
        if renaming and (not self._waited or (can_arrive and self._waited < WAIT_SECONDS)):
            return True
        self._waited = 0
        return False

    def note_postponed(self) -> None:
        """The turn has moved rows, and left its records to the next."""
        self._waited += self._clock.monotonic() - self._began + LINGER
