"""Makes the hub's values those that an Avro schema asks for.

A value is converted where it stays the same, as from the text of a key to a `long`.  Only times and floats are rounded.
A field that the schema lacks is an error, because nothing is dropped silently.  Errors never contain values.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from datetime import date, time
from decimal import Decimal
from typing import Any
from uuid import UUID

from crdtsync.hub.connectors.kafka.avro import logical
from crdtsync.hub.connectors.kafka.avro.schemas import Node, Schema
from crdtsync.hub.kit import jsontext

BITS = {"int": 32, "long": 64}
# In a union, a value takes the branch of its own type before one that it can be converted to.
OWN_TYPES = {bool: ("boolean",), int: ("int", "long"), float: ("double",), str: ("string", "enum")}
# Debezium's types that stand for one of Avro's.
DEBEZIUM_TYPES = {
    "io.debezium.time.Date": "date",
    "io.debezium.time.Time": "time-millis",
    "io.debezium.time.MicroTime": "time-micros",
    "io.debezium.time.Timestamp": "local-timestamp-millis",
    "io.debezium.time.MicroTimestamp": "local-timestamp-micros",
    "io.debezium.time.NanoTimestamp": "local-timestamp-nanos",
}


class Misfit(ValueError):
    """A value cannot be written with a schema."""


class Fitter:
    def __init__(self, schema: Schema, envelopes: Collection[str] = ()) -> None:
        """`envelopes` are the paths of the hub's own records, of whose fields a schema may choose.  "" is the root."""
        self._schema, self._envelopes = schema, envelopes

    def fit(self, value: Any, type: Any, path: str = "") -> Any:
        """Raises Misfit."""
        if isinstance(type, list):
            return self._fit_union(value, type, path)
        node = self._schema.node(type)
        if "fields" in node and isinstance(value, dict):
            return self._fit_record(value, node, path)
        if node["type"] == "array" and isinstance(value, list | tuple):
            return [self.fit(item, node["items"], path) for item in value]
        if node["type"] == "map" and isinstance(value, dict):
            return {str(key): self.fit(item, node["values"], path) for key, item in value.items()}
        try:
            return _scalar(value, node)
        except (ValueError, ArithmeticError):
            raise _misfit(value, _describe(node), path) from None

    def _fit_union(self, value: Any, branches: list[Any], path: str) -> tuple[str, Any]:
        """The name of the branch and the value, the form in which fastavro takes a union."""
        nodes = [node for node in map(self._schema.node, branches) if (node["type"] == "null") == (value is None)]
        misfits = []
        for node in sorted(nodes, key=lambda node: not _is_own_type(value, node)):
            try:
                return _branch_name(node), self.fit(value, node, path)
            except Misfit as misfit:
                misfits.append(misfit)
        raise misfits[0] if misfits else _misfit(value, "union", path)

    def _fit_record(self, record: dict[str, Any], node: Node, path: str) -> dict[str, Any]:
        prefix, fitted = f"{path}." if path else "", {}
        for field in node["fields"]:
            name = field["name"]
            if name not in record and field.get("fallback") is not None:
                fitted[name] = self._default(field["fallback"], field["type"])
            else:
                fitted[name] = self.fit(record.get(name), field["type"], prefix + name)
        lacking = [name for name, value in record.items() if name not in fitted and value is not None]
        if lacking and path not in self._envelopes:
            raise Misfit(f"it has no field {prefix}{lacking[0]}. Add it there, or leave it out of the flow's `map`")
        return fitted

    def _default(self, value: Any, type: Any) -> Any:
        """A schema gives a default as it is encoded, with bytes as text, and in the first branch of a union."""
        node = self._schema.node(type[0] if isinstance(type, list) else type)
        if node["type"] in ("bytes", "fixed"):
            value = value.encode("latin-1")
        elif "fields" in node:
            value = {
                field["name"]: self._default(value.get(field["name"], field.get("fallback")), field["type"])
                for field in node["fields"]
            }
        return (_branch_name(node), value) if isinstance(type, list) else value


def _branch_name(node: Node) -> str:
    return str(node.get("name", node["type"]))


def _logical_type(node: Node) -> str:
    return node.get(logical.KEY) or DEBEZIUM_TYPES.get(node.get("connect.name", ""), "")


def _is_own_type(value: Any, node: Node) -> bool:
    if type(value) in OWN_TYPES:
        return node["type"] in OWN_TYPES[type(value)] and not _logical_type(node)
    return bool(_logical_type(node))


def _scalar(value: Any, node: Node) -> Any:
    """Raises ValueError or ArithmeticError."""
    kind = node["type"]
    if value is None or isinstance(value, bool):
        if kind == ("null" if value is None else "boolean"):
            return value
    elif name := _logical_type(node):
        return logical.write(value, name, node)
    elif kind in BITS:
        number, limit = Decimal(str(value)), 1 << BITS[kind] - 1
        if -limit <= number < limit and number == int(number):
            return int(number)
    elif kind in ("float", "double") and isinstance(value, int | float | Decimal):
        if math.isfinite(value) and kind == "float":
            logical.FLOAT.pack(value)  # raises if it is too large
        return float(value)
    elif kind == "string":
        return _text(value, node)
    elif _is_ready(value, node):
        return value
    raise ValueError(kind)


def _is_ready(value: Any, node: Node) -> bool:
    """For the types to which nothing is converted."""
    if node["type"] == "enum":
        return value in node["symbols"]
    if node["type"] == "fixed":
        return isinstance(value, bytes) and len(value) == node["size"]
    return node["type"] == "bytes" and isinstance(value, bytes)


def _text(value: Any, node: Node) -> str:
    if node.get("connect.name") == "io.debezium.data.Json":
        return jsontext.dumps(value).decode()
    if isinstance(value, str | int | float | Decimal | UUID):
        return str(value)
    if isinstance(value, date | time):
        return value.isoformat()
    raise ValueError("not text")


def _describe(node: Node) -> str:
    name = _logical_type(node) or node["type"]
    return f"decimal({node.get('precision')}, {node.get('scale', 0)})" if name == "decimal" else name


def _misfit(value: Any, expected: str, path: str) -> Misfit:
    subject = f"the field {path}" if path else "the message"
    if value is None:
        return Misfit(f"{subject} has no value, and its type does not allow null")
    return Misfit(f"{subject} has a value of the type {type(value).__name__} that does not fit its {expected}")
