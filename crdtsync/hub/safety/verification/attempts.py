"""Remembers which differences last from pass to pass, so that a repair that fails is not repeated all the time."""

from __future__ import annotations

from crdtsync.hub.operations.comparison import Mismatch

REMEMBERED_MAX = 200_000  # beyond this, every difference counts as new


class Attempts:
    """Tracks one flow's differences.  One stays the same while its record is unchanged and the same fields differ."""

    def __init__(self) -> None:
        self._before: dict[int, int] = {}
        self._now: dict[int, int] = {}

    def begin_pass(self) -> None:
        self._before, self._now = self._now, {}

    def forget(self) -> None:
        """Have every repair tried again in the pass that has just begun."""
        self._before = {}

    def note(self, mismatch: Mismatch, *also: object) -> int:
        """Returns in how many passes before this one the difference was there.  `also` tells it from others too."""
        return self._count(_identity(mismatch, *also))

    def is_known(self, mismatch: Mismatch) -> bool:
        """Return whether the pass before this one has noted the difference."""
        return _identity(mismatch) in self._before

    def note_refusal(self, key: str) -> int:
        """The same for a record whose write is a dead letter."""
        return self._count(hash(key))

    def _count(self, identity: int) -> int:
        passes = self._before.get(identity, 0)
        if len(self._now) < REMEMBERED_MAX:
            self._now[identity] = passes + 1
        return passes


def _identity(mismatch: Mismatch, *also: object) -> int:
    fields = tuple((each.kind, each.field) for each in mismatch.differences)
    return hash((mismatch.key, mismatch.merged.version, fields, *also))


def is_worth_a_repair(passes: int) -> bool:
    """After 0, 1, 2, 4, 8 and so on passes."""
    return passes.bit_count() <= 1
