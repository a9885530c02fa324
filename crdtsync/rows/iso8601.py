"""Strict ISO 8601 text for dates, times and durations, shared by the JSON form and the gRPC service.

Parsers raise ValueError, also for a fraction finer than a microsecond, which Python's own parsers would cut off.
"""

from __future__ import annotations

import re
from datetime import date, time, timedelta, timezone

import msgspec

_DATE = re.compile(r"\d{4}-\d\d-\d\d", re.ASCII)
_TIME = re.compile(
    r"(\d\d:\d\d(?::\d\d(?:\.\d{1,6})?)?)(?:(Z)|([+-])(\d\d):([0-5]\d)(?::([0-5]\d)(?:\.(\d{6}))?)?)?", re.ASCII
)
_DURATION = re.compile(r"-?P(\d+D)?(T(\d+H)?(\d+M)?(\d+(\.\d{1,6})?S)?)?", re.ASCII)


def parse_date(text: str) -> date:
    """Parse a date such as 2026-01-31."""
    if not _DATE.fullmatch(text):
        raise ValueError(text)
    return date.fromisoformat(text)


def parse_time(text: str) -> time:
    """Parse a time such as 23:59, 23:59:59.5 or 23:59:59+02:00."""
    match = _TIME.fullmatch(text)
    if match is None or text.startswith("24"):  # some versions of Python read 24:00 as 00:00
        raise ValueError(text)
    wall, utc, sign, *parts = match.groups()
    if not utc and not sign:
        return time.fromisoformat(wall)
    # CPython parses an offset below one second as zero, so the offset is parsed here.
    hours, minutes, seconds, microseconds = (int(part or 0) for part in parts)
    offset = timedelta(hours=hours, minutes=minutes, seconds=seconds, microseconds=microseconds)
    return time.fromisoformat(wall).replace(tzinfo=timezone(-offset if sign == "-" else offset))


def parse_duration(text: str) -> timedelta:
    """Parse a duration such as P1DT2H30M or -PT0.5S. Years and months have no fixed length and are rejected."""
    if not _DURATION.fullmatch(text):
        raise ValueError(text)
    return msgspec.convert(text, timedelta)


def format_duration(value: timedelta) -> str:
    """Format a timedelta in days and seconds, such as P1DT9000S."""
    text: str = msgspec.to_builtins(value)
    return text
