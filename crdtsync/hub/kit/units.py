"""Durations in a hub file."""

from __future__ import annotations

import math

from crdtsync.settings.durations import EXPECTED, parse_duration


class Seconds(float):
    """A duration, written as a number of seconds or as text such as "250ms", "10min" or "30d"."""

    @classmethod
    def parse(cls, value: object) -> Seconds:
        """Raises ValueError for anything else, and for a negative or infinite duration."""
        seconds = parse_duration(value) if isinstance(value, str) else value
        if isinstance(seconds, int | float) and not isinstance(seconds, bool) and 0 <= seconds < math.inf:
            return cls(seconds)
        raise ValueError(EXPECTED)
