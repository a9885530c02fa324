"""Sizes pages by the time that they take, so that each crosses a slow line well within the system's `timeout`."""

from __future__ import annotations

import math

FIRST_BYTES = 512 << 10
LEAST_BYTES = 16 << 10
PAGE_SECONDS = 2.0  # longer pages gain little, and keep other work from the connection and the line
TRANSFER_SECONDS = 3600  # for what cannot be made smaller, such as one row, as long as its bytes keep moving
SHRINKING = 8  # how many times smaller a page is after a time-out


class Pace:
    """Holds the `size` in bytes of the next page of one reader.  A page has at least one row."""

    def __init__(self, timeout: float, size_max: int) -> None:
        self._timeout, self._size_max = timeout, size_max
        self._quickest = math.inf  # the seconds of the quickest page
        self.size = min(FIRST_BYTES, size_max)

    @property
    def seconds(self) -> float:
        """Return how long a page should take.

        The time of the quickest page may all be distance or the server's work, which smaller pages would only repeat.
        """
        wanted = PAGE_SECONDS if self._quickest == math.inf else max(PAGE_SECONDS, 1.5 * self._quickest)
        return min(wanted, self._timeout / 3)

    def note(self, size: int, seconds: float) -> None:
        """Take the bytes and the time of a page.  One that was short and in time says nothing against larger ones."""
        self._quickest = min(self._quickest, seconds)
        fitting = int(size * self.seconds / max(seconds, 1e-6))
        self._resize(fitting if seconds > self.seconds else max(fitting, self.size))

    def note_timeout(self) -> None:
        self._resize(min(self.size, FIRST_BYTES) // SHRINKING)

    def _resize(self, size: int) -> None:
        self.size = min(max(size, LEAST_BYTES), self._size_max)
