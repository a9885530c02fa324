"""Reads durations such as "250ms" or "10min", for settings, variables, flags and the hub file alike."""

from __future__ import annotations

from string import ascii_letters

UNIT_SECONDS = {"us": 1e-6, "ms": 1e-3, "s": 1, "m": 60, "min": 60, "h": 3600, "d": 86_400}
EXPECTED = 'Expected a duration: seconds, or a number with the unit us, ms, s, m, min, h or d, such as "10min"'


def parse_duration(text: str) -> float:
    """Return the seconds that a number stands for, with or without a unit.  The caller checks their range.

    Units may be in either case, except "M", which elsewhere means months.  Raises ValueError with EXPECTED.
    """
    text = text.strip()
    number = text.rstrip(ascii_letters)
    unit = text[len(number) :]
    try:
        if unit.lower() in UNIT_SECONDS and unit != "M":
            return float(number) * UNIT_SECONDS[unit.lower()]
        return float(text)
    except ValueError:
        raise ValueError(EXPECTED) from None
