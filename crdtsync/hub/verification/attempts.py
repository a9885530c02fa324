"""Remembers which differences last from pass to pass, so that a repair that fails is not repeated all the time."""

from __future__ import annotations

from crdtsync.hub.operations.comparison import Mismatch

REMEMBERED_MAX = 200_000


class Attempts:
    """Of one flow.  A difference is the same as long as neither the record nor the system's values change."""

    def __init__(self) -> None:
        self._before: dict[int, int] = {}
        self._now: dict[int, int] = {}

    def begin_pass(self, *, afresh: bool) -> None:
        self._before, self._now = {} if afresh else self._now, {}

    def passes_with(self, mismatch: Mismatch) -> int | None:
        """Note a difference.  Returns in how many passes before it was there, or None if there is no room to tell."""
        identity = hash((mismatch.key, mismatch.merged.version, repr(mismatch.differences)))
        if len(self._now) >= REMEMBERED_MAX:
            return None
        passes = self._before.get(identity, 0)
        self._now[identity] = passes + 1
        return passes


def is_worth_a_repair(passes: int | None) -> bool:
    """After 0, 1, 2, 4, 8 and so on passes."""
    return not passes or passes.bit_count() == 1
