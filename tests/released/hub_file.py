"""The keys of a hub file, with their defaults and the values that they accept."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import msgspec

from crdtsync.hub import spec
from crdtsync.hub.connectors import BUILT_IN, connector_class

from .schemas import accepted

HUB_TABLES = {
    "hub": spec.Settings,
    "hub.retention": spec.Retention,
    "hub.escalation": spec.Escalation,
    "hub.tracing": spec.Tracing,
    "entities.*": spec.Entity,
    "entities.*.fields.*": spec.Field,
    "systems.*": spec.System,
    "flows": spec.Flow,
    "flows.movements": spec.Movements,
}
LATER_MOVEMENT_KEYS = {"record", "returns", "location", "trashed"}
# A connector's defaults depend on the rest of the flow.
FLOWS = {
    "in": {"direction": "in"},
    "out": {"direction": "out"},
    "both": {"direction": "both"},
    "customers": {"direction": "in", "resource": "customers"},
    "movements": {"direction": "in", "movements": {"field": "stock"}},
}


def tables() -> Iterator[tuple[str, type[spec.Table]]]:
    yield from HUB_TABLES.items()
    for name in BUILT_IN:
        connector = connector_class(name)
        yield f"systems.*({name})", connector.Settings
        yield f"flows({name})", connector.Options


def keys() -> Iterator[tuple[str, list[str]]]:
    for name, table in tables():
        for field in msgspec.structs.fields(table):
            values = [] if field.type is Any else accepted(field.type)
            yield f"{name}.{field.encode_name}", [*_default(table, field), *values]


def _default(table: type, field: msgspec.structs.FieldInfo) -> list[str]:
    if field.required:
        return []
    value = field.default_factory() if field.default is msgspec.NODEFAULT else field.default
    if isinstance(value, spec.Table):
        return []  # its own keys have the defaults
    if value is None:  # it means the former default, and lets `hub check` see that the key is unset
        value = getattr(table, "former_defaults", {}).get(field.name)
    return [f"default={_text(value)}"]


def required_keys() -> Iterator[tuple[str, list[str]]]:
    for name, table in tables():
        yield f"[{name}]", [field.encode_name for field in msgspec.structs.fields(table) if field.required]


def flow_defaults() -> Iterator[tuple[str, list[str]]]:
    for name in BUILT_IN:
        for case, flow in FLOWS.items():
            if defaults := connector_class(name).defaults({"system": "shop", "entity": "product", **flow}):
                yield f"{name}: {case}", [f"{key}={_text(each)}" for key in defaults for each in _forms(key, defaults)]


def _forms(key: str, defaults: dict[str, Any]) -> list[Any]:
    """A `movements` table is merged key by key, so one that has gained keys still has the defaults of 0.2.0."""
    value = defaults[key]
    if key == "movements" and value.keys() & LATER_MOVEMENT_KEYS:
        return [value, {name: each for name, each in value.items() if name not in LATER_MOVEMENT_KEYS}]
    return [value]


def _text(value: Any) -> str:
    number = isinstance(value, int | float) and not isinstance(value, bool)
    return json.dumps(float(value) if number else value, sort_keys=True).replace('"', "'")
