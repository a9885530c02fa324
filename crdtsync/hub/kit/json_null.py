"""What parsing would lose of the value of a database's JSON column.

Between two databases, the hub's own rows keep JSON's null, which is not SQL's NULL, as `JSON_NULL`.  If a flow
of the entity has `schema = "whole"`, they also keep a document as `JsonText` that would be written back with other
spaces, escapes or digits, and a bare true or false, which Python would take for 1 or 0.  The record's map, the user's
functions and all other systems get None and the parsed document.
"""

from __future__ import annotations

import enum
import re
from dataclasses import dataclass
from typing import Any

from crdtsync.hub.kit import jsontext

DEPTH_MAX = 24  # of the lists and dicts that a record can hold.  Its map may hold fewer; see `deep_values.py`
CONTAINERS = frozenset({list, dict})
BOOLEANS = {"true": True, "false": False}
SPACED_OBJECT = re.compile(r'\{"[^"\\]*": ')  # as most programs write one, and `jsontext.dumps` never does
TRAILING_ZERO = re.compile(r"(?:\.\d+|\d{16}\.)0(?![^,}\]])")  # that a float would lose


class JsonNull(enum.Enum):
    """As an enum it survives copying, and msgspec writes it as null."""

    NULL = None

    def __bool__(self) -> bool:
        return False

    def __repr__(self) -> str:
        return "null"


JSON_NULL = JsonNull.NULL


@dataclass(frozen=True, slots=True)
class JsonText:
    text: str
    is_json: bool = True  # SQLite takes any text in any column

    def __eq__(self, other: object) -> bool:
        """A boolean also equals its parsed form, which earlier releases have stored.  It equals no number."""
        if type(other) is JsonText:
            return self.text == other.text and self.is_json == other.is_json
        return type(other) is bool and BOOLEANS.get(self.text) is other

    def __hash__(self) -> int:
        return hash(BOOLEANS.get(self.text, self.text))

    @property
    def as_json(self) -> str:
        return self.text if self.is_json else jsontext.dumps(self.text).decode()


EXACT_FORMS = frozenset({JsonNull, JsonText})


def loads_exactly(text: str, *, is_checked: bool = True) -> Any:
    """The value of a column that keeps JSON as it was written.  `is_checked`: the database takes nothing but JSON."""
    if is_checked and SPACED_OBJECT.match(text):  # it is kept as text, whatever else it has
        return JsonText(text)
    try:
        value = jsontext.loads(text)
    except ValueError:
        return JsonText(text, is_checked)
    if type(value) is bool or jsontext.dumps(value).decode() != text or "\\u0000" in text or is_too_deep(text, value):
        return JsonText(text)
    return JSON_NULL if value is None else value


def loads_with_digits(text: str) -> Any:
    """`loads_exactly` for PostgreSQL's `jsonb`, which keeps no spaces, but all digits of a number."""
    try:
        value = jsontext.loads(text)
    except ValueError:
        return JsonText(text)
    if type(value) is bool or ("." in text and TRAILING_ZERO.search(text)) or is_too_deep(text, value):
        return JsonText(text)
    return JSON_NULL if value is None else value


def loads_with_null(text: str) -> Any:
    """Raises ValueError."""
    return JSON_NULL if (value := jsontext.loads(text)) is None else value


def is_too_deep(text: str, value: Any) -> bool:
    """Whether a record cannot hold the `value` that the text was parsed into."""
    return text.count("{") + text.count("[") > DEPTH_MAX and nests_deeper(value, DEPTH_MAX)


def nests_deeper(value: Any, levels: int) -> bool:
    """Return whether a value has more than so many levels of lists and dicts."""
    if type(value) not in CONTAINERS:
        return False
    if not levels:
        return True
    items = value.values() if type(value) is dict else value
    return not CONTAINERS.isdisjoint(map(type, items)) and any(nests_deeper(item, levels - 1) for item in items)


def parsed(value: Any) -> Any:
    """For `JSON_NULL` and `JsonText`, what a record's map has.  A document that it cannot hold stays text."""
    if type(value) is not JsonText:
        return None if value is JSON_NULL else value
    try:
        document = jsontext.loads(value.text)
    except ValueError:
        return value.text
    return value.text if is_too_deep(value.text, document) else document


def as_none(values: dict[str, Any]) -> dict[str, Any]:
    """The values, each `parsed`.  If that changes none, it is the same dict."""
    if EXACT_FORMS.isdisjoint(map(type, values.values())):
        return values
    return {name: parsed(value) for name, value in values.items()}
