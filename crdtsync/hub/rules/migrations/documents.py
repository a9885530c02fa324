"""How a database spells the documents of a JSON column.  `json_type` is as in `Alteration`."""

from __future__ import annotations

import json
from collections.abc import Callable
from decimal import Decimal
from functools import partial
from typing import Any

from crdtsync.hub.config.checks import copies_json_null
from crdtsync.hub.connectors.sql.table_sources import columns_with_json_null
from crdtsync.hub.kit import jsontext
from crdtsync.hub.kit.json_null import JSON_NULL, JsonText, loads_exactly, loads_with_digits, loads_with_null, parsed
from crdtsync.hub.spec import Flow, HubConfig

JSONB, MYSQL = "postgres jsonb", "mysql json"  # the others keep a text as it is.  MariaDB's is declared as a text
EXPONENT_MAX = 1000


def as_read(text: str, json_type: str) -> Any:
    """Return the exact form in which the hub reads a text from such a column.  Raises ValueError."""
    if json_type in (JSONB, MYSQL):
        text = _normalised(json.loads(text, parse_float=Decimal if json_type == JSONB else float))
        return loads_with_digits(text) if json_type == JSONB else loads_with_null(text)
    value = loads_exactly(text)
    is_number = type(parsed(value)) in (int, float)  # SQLite stores it as one
    return parsed(value) if is_number and json_type.startswith("sqlite") else value


def as_kept(config: HubConfig, flow: Flow, column: str) -> Callable[[Any], Any]:
    """Return a function that leaves of an exact form what the flow reads of it; see `kit/json_null.py`."""
    flows, keeps_null = config.flows_of(flow.system), partial(copies_json_null, config)
    keeps_text = columns_with_json_null(flows, flow.resource, [column], keeps_null).get(column)
    if keeps_text is None:
        return parsed
    return lambda value: value if keeps_text or value is JSON_NULL else parsed(value)


def as_text(value: Any, json_type: str) -> str:
    """Return the text into which the database converts a value of such a column."""
    if type(value) is JsonText:
        return value.text
    return _normalised(parsed(value)) if json_type in (JSONB, MYSQL) else jsontext.dumps(parsed(value)).decode()


def _normalised(value: Any) -> str:
    """Both binary types put shorter keys first, and write a space after each comma and colon."""
    if isinstance(value, dict):
        names = sorted(value, key=lambda name: (len(name.encode()), name.encode()))
        return "{" + ", ".join(f"{_normalised(name)}: {_normalised(value[name])}" for name in names) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(_normalised, value)) + "]"
    if isinstance(value, Decimal):
        return f"{value:f}" if abs(value.adjusted()) <= EXPONENT_MAX else str(value)
    return jsontext.dumps(value).decode()
