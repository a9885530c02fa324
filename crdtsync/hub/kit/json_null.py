"""JSON's null as the whole value of a database's JSON column, where it is not the same as SQL's NULL.

Between two databases that tell them apart, the hub's own rows keep it as `JSON_NULL`.  The record's map, the user's
functions and all other systems get None.
"""

from __future__ import annotations

import enum
from typing import Any


class JsonNull(enum.Enum):
    """As an enum it survives copying, and msgspec writes it as null."""

    NULL = None

    def __bool__(self) -> bool:
        return False

    def __repr__(self) -> str:
        return "null"


JSON_NULL = JsonNull.NULL


def as_none(values: dict[str, Any]) -> dict[str, Any]:
    """The values with None for `JSON_NULL`.  Without one it is the same dict."""
    if JsonNull not in map(type, values.values()):
        return values
    return {name: None if value is JSON_NULL else value for name, value in values.items()}
