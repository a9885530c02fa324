"""Recovers Kafka Connect's schema from the Avro schema that Confluent's converter has made of it.

The result has the form that the JSON converter writes, so `values.py` converts a column alike from both formats.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from crdtsync.hub.connectors.kafka.avro.schemas import Schema


def connect_schema(schema: Schema | None) -> dict[str, Any] | None:
    return None if schema is None else _translate(schema, schema.root, {})


def _translate(schema: Schema, type: Any, structs: dict[str, list[Any]]) -> dict[str, Any]:
    """An empty schema leaves a value as it is.  `structs` has the fields of the records so far, by name."""
    if isinstance(type, list):
        branches = [branch for branch in type if branch != "null"]
        return _translate(schema, branches[0], structs) if len(branches) == 1 else {}
    node = schema.node(type)
    named = {"name": node.get("connect.name"), "parameters": node.get("connect.parameters")}
    if node["type"] == "array":
        return {**named, "type": "array", "items": _translate(schema, node["items"], structs)}
    if "fields" not in node:
        return named
    if node["name"] not in structs:
        fields = structs[node["name"]] = []
        fields += [{**_translate(schema, field["type"], structs), "field": field["name"]} for field in node["fields"]]
    return {**named, "type": "struct", "fields": structs[node["name"]]}
