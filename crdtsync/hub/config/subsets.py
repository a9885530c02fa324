"""Reads and checks a system's `subset`: the condition that selects the rows which its database holds."""

from __future__ import annotations

from functools import cache

from crdtsync.errors import QueryError
from crdtsync.query.views.conditions import FORMS, Condition


@cache
def condition_of(text: str) -> Condition:
    """Parse a condition.  Raises ValueError, whose message says what is wrong and how to write it."""
    try:
        return Condition(text)
    except QueryError as error:
        raise ValueError(f"The condition cannot be used. {error.message} {FORMS}") from None
