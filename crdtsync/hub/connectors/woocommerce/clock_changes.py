"""The times that a shop misreads in a query.

WordPress parses `modified_after` in the site's zone, even with `dates_are_gmt`.  When that zone's clocks go from 02:00
to 03:00, it takes 02:29 for 03:29, and the list lacks an hour of changes.  The API does not name the zone, so the times
that any zone skips are avoided.  They are a few hours on a few days of the year.
"""

from __future__ import annotations

from datetime import UTC, datetime
from functools import cache, lru_cache
from zoneinfo import ZoneInfo, available_timezones

STEP = 900  # s; clocks change on a quarter of an hour


def is_skipped(seconds: float) -> bool:
    """Whether this time in UTC, read as a local time, does not exist in some zone."""
    return _is_skipped(int(seconds) // STEP * STEP)


def safe_before(seconds: float) -> float:
    """This time, or the last one before it that no zone skips."""
    while is_skipped(seconds):
        seconds = int(seconds) // STEP * STEP - 1
    return seconds


@lru_cache(256)
def _is_skipped(seconds: int) -> bool:
    local = datetime.fromtimestamp(max(seconds, 0), UTC).replace(tzinfo=None)
    if not _zones():  # a machine without a database of zones.  Nearly all change early on a Sunday
        return local.isoweekday() == 7 and local.hour < 4
    later = local.replace(fold=1)  # in a gap, the offset after the change
    return any(_offset(zone, local) < _offset(zone, later) for zone in _zones())


def _offset(zone: ZoneInfo, local: datetime) -> float:
    offset = zone.utcoffset(local)
    return offset.total_seconds() if offset else 0


@cache
def _zones() -> list[ZoneInfo]:
    return [ZoneInfo(name) for name in available_timezones()]
