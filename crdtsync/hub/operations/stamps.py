"""Recognises the fields that a transform sets on every call, such as a `synced_at`.  They cannot be compared."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from datetime import date, datetime
from typing import Any

from crdtsync.hub.mapping.sameness import seconds_of

NOW_SECONDS = 120  # a time this close to the present was taken from the clock
ZONES_SECONDS = 15 * 3600  # and one without a time zone may be local


def stamped(output: dict[str, Any], again: Callable[[], dict[str, Any] | None], given: Iterable[Any]) -> set[str]:
    """The names of such fields in a transform's `output`.  `again` calls it once more, and `given` is what it got."""
    second, inputs = again() or {}, list(given)
    return {
        name for name, value in output.items() if second.get(name) != value or (_is_now(value) and value not in inputs)
    }


def _is_now(value: Any) -> bool:
    now = time.time()
    if isinstance(value, int | float):
        return any(abs(value / per_second - now) < NOW_SECONDS for per_second in (1, 1e3))
    if (seconds := seconds_of(value)) is None:
        return False
    is_day = len(value) <= len("2026-01-31") if isinstance(value, str) else not isinstance(value, datetime)
    if is_day and isinstance(value, str | date):
        return -ZONES_SECONDS < now - seconds < 86_400 + ZONES_SECONDS
    quarter_hours = round((seconds - now) / 900)
    return abs(seconds - now) < ZONES_SECONDS and abs(seconds - now - 900 * quarter_hours) < NOW_SECONDS
