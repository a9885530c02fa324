"""Replication lag in seconds, estimated from timestamped samples (marks) of the local version vectors.

A mark is taken at each GC run if the vectors have changed. Lag is the age of the oldest mark that a peer does not
cover, which is accurate to the interval between two marks.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Mapping
from typing import NamedTuple

from crdtsync.clocks.vector import covers
from crdtsync.replication.messages import Clock

MARKS = 64  # recent marks kept, in addition to those that a lagging peer refers to

Clocks = Mapping[str, Clock]  # by bucket
Key = tuple[str, str]  # what is tracked: ("peer", node) or ("frontier", bucket)


class Mark(NamedTuple):
    """The local version vectors at one moment."""

    at: float
    clocks: Clocks

    def held_by(self, clocks: Clocks, only: Callable[[str], bool] | None = None) -> bool:
        """Return whether `clocks` cover this mark, in all buckets or in those that `only` accepts."""
        for bucket, clock in self.clocks.items():
            held = clocks.get(bucket, {})
            # Equality is the common case, and cheaper to test.
            if held != clock and not covers(held, clock) and (only is None or only(bucket)):
                return False
        return True


class LagTracker:
    """The marks and, for each tracked key, the oldest mark that it does not cover."""

    def __init__(self) -> None:
        self._marks: list[Mark] = []
        self._oldest: dict[Key, Mark] = {}

    def take(self, now: float, clocks: dict[str, Clock]) -> None:
        """Add a mark if the version vectors have changed."""
        last = self._marks[-1] if self._marks else None
        if last is not None and last.clocks == clocks:
            return
        if last is not None and not last.held_by(clocks):  # after a resync, or when the private actor got its id
            self.clear()
        self._marks.append(Mark(now, clocks))
        del self._marks[:-MARKS]

    def clear(self) -> None:
        """Discard all marks."""
        self._marks.clear()
        self._oldest.clear()

    def keep(self, followed: set[Key]) -> None:
        """Stop tracking all keys except `followed`."""
        self._oldest = {key: mark for key, mark in self._oldest.items() if key in followed}

    def seconds(self, key: Key, now: float, holds: Callable[[Mark], bool]) -> float:
        """Return the seconds for which `key` has continuously lagged, or 0. Call it at least once between marks."""
        if not self._marks or holds(self._marks[-1]):
            self._oldest.pop(key, None)
            return 0.0
        oldest = self._oldest.get(key)
        if oldest is None or holds(oldest):
            at = bisect_left(self._marks, True, key=lambda mark: not holds(mark))
            oldest = self._oldest[key] = self._marks[at]
        return now - oldest.at
