"""The times of a flow's `schedule`: a cron expression in a time zone.

When the clocks change, it behaves as cron does.  A fixed time of day that is skipped runs right after the jump, and one
that occurs twice runs the first time.  An expression whose hour or minute starts with `*` follows the time that passes.
"""

from __future__ import annotations

import math
from datetime import UTC, datetime, tzinfo
from functools import cache
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from crdtsync.support.extras import install_advice

FORM = 'Write minute, hour, day of the month, month and day of the week, such as "0 2 * * *" for every day at 02:00.'
DAY = 86_400


@cache
def zone_named(name: str) -> tzinfo:
    """Raises ValueError."""
    try:
        return UTC if name == "UTC" else ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        raise ValueError(f'Unknown time zone {name!r}. Use an IANA name, such as "Europe/Berlin".') from None


def next_time(expression: str, zone: str, after: float) -> float:
    """The first of its times that is later than `after`, or infinity.  Raises ValueError."""
    try:
        from cronsim import CronSim, CronSimError
    except ModuleNotFoundError:
        raise ValueError(f"`schedule` needs the package cronsim. {install_advice('hub')}") from None
    if len(expression.split()) != 5:  # the library would take the first of six for seconds
        raise ValueError(f"`schedule` must have five fields. {FORM}")
    try:
        times = CronSim(expression, datetime.fromtimestamp(after, zone_named(zone)))
    except CronSimError as error:
        raise ValueError(f"`schedule` is no cron expression: {str(error).lower()}. {FORM}") from None
    # In an hour that occurs twice, the library also yields the times of its first occurrence.
    return next((moment for moment in map(datetime.timestamp, times) if moment > after), math.inf)


@cache
def longest_rest(expression: str, zone: str, first_day: int) -> float:
    """The seconds between two runs, as far as a look on each day of a year shows.  Days count from 1970."""
    looks = [day * DAY for day in range(first_day, first_day + 366)]
    runs = {next_time(expression, zone, look) for look in looks} - {math.inf}
    return max(next_time(expression, zone, start) - start for start in (*looks, *runs))
