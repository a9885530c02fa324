"""One Avro schema with its references, as `fastavro` takes it."""

from __future__ import annotations

import io
import json
from collections.abc import Iterator, Sequence
from typing import Any

import fastavro
from fastavro import _read_py
from fastavro.read import LOGICAL_READERS
from fastavro.schema import SchemaParseException

from crdtsync.hub.connectors.kafka.avro import logical

OWN_TYPE = "crdtsync"  # a logical type of our own, which leaves other users of fastavro in this process alone
LOGICAL_READERS.update({f"{kind}-{OWN_TYPE}": logical.read for kind in (*logical.SUPPORTED, "float")})

# What fastavro and the logical types raise on bytes or schemas that are not what they should be.
MALFORMED = (ValueError, TypeError, LookupError, AttributeError, ArithmeticError, EOFError, RecursionError)

Node = dict[str, Any]


class Schema:
    def __init__(self, text: str, references: Sequence[str] = (), *, keeps_connect_types: bool = False) -> None:
        """With `keeps_connect_types`, values of Kafka Connect's named types are read as they are encoded.

        Raises ValueError with a clause that says what is wrong.
        """
        self._named: dict[str, Any] = {}
        try:
            for each in (*references, text):
                # Only a record carries its named types along.  One around the schema adds no bytes to a message.
                field = {"name": "value", "type": _prepared(json.loads(each), keeps_connect_types)}
                wrapper = {"type": "record", "name": "_crdtsync_message", "fields": [field]}
                self._parsed: Any = fastavro.parse_schema(wrapper, self._named)
            self.root = self._parsed["fields"][0]["type"]
            is_recursive = self._contains_itself(self.root, {})
            is_unbounded = self._has_array_of_nothing(self.root, set())
        except (*MALFORMED, SchemaParseException) as error:
            raise ValueError(f"it is not a valid Avro schema ({type(error).__name__}: {str(error)[:200]})") from None
        if is_unbounded:
            raise ValueError("it has an array whose items take no bytes, so a short message could fill the memory")
        # The compiled reader does not check its depth, and a deeply nested message would crash the process.
        self._read: Any = _read_py.schemaless_reader if is_recursive else fastavro.schemaless_reader

    def node(self, type: Any) -> Node:
        """The definition of a type that is not a union."""
        return type if isinstance(type, dict) else self._named.get(type) or {"type": type}

    def decode(self, data: bytes) -> Any:
        """Raises ValueError."""
        if self.root == "bytes":  # Confluent's serializers write these without a length
            return data
        source = io.BytesIO(data)
        try:
            value = self._read(source, self._parsed)["value"]
        except MALFORMED as error:
            raise ValueError(type(error).__name__) from None
        if source.tell() != len(data):
            raise ValueError("bytes are left over")
        return value

    def encode(self, fitted: Any) -> bytes:
        target = io.BytesIO()
        fastavro.schemaless_writer(target, self._parsed, {"value": fitted})
        return target.getvalue()

    def _parts(self, type: Any) -> Iterator[Any]:
        if isinstance(type, list):
            yield from type
        else:
            node = self.node(type)
            yield from (field["type"] for field in node.get("fields", ()))
            yield from (node[key] for key in ("items", "values") if key in node)

    def _name(self, type: Any) -> str:
        return "" if isinstance(type, list) else self.node(type).get("name", "")

    def _contains_itself(self, type: Any, is_open: dict[str, bool]) -> bool:
        if (name := self._name(type)) and name in is_open:
            return is_open[name]
        is_open[name] = True
        found = any(self._contains_itself(part, is_open) for part in self._parts(type))
        is_open[name] = False
        return found

    def _has_array_of_nothing(self, type: Any, seen: set[str]) -> bool:
        if (name := self._name(type)) and name in seen:
            return False
        seen.add(name)
        if isinstance(type, dict) and type["type"] == "array" and self._takes_no_bytes(type["items"]):
            return True
        return any(self._has_array_of_nothing(part, seen) for part in self._parts(type))

    def _takes_no_bytes(self, type: Any) -> bool:
        if isinstance(type, list):
            return False
        node = self.node(type)
        if "fields" in node:
            return all(self._takes_no_bytes(field["type"]) for field in node["fields"])
        return bool(node["type"] == "null" or node.get("size") == 0)


def _prepared(type: Any, keeps_connect_types: bool) -> Any:
    """A type whose logical types the hub converts.  It omits defaults, since fastavro refuses some of Java's."""
    if isinstance(type, list):
        return [_prepared(branch, keeps_connect_types) for branch in type]
    if isinstance(type, str) and type != "float":
        return type
    node: Node = {"type": type} if isinstance(type, str) else dict(type)
    name = node.pop("logicalType", None)
    if name in logical.SUPPORTED.get(node["type"], ()) and not (keeps_connect_types and "connect.name" in node):
        node |= {"logicalType": OWN_TYPE, logical.KEY: name}
    elif node["type"] == "float":
        node["logicalType"] = OWN_TYPE
    for key in node.keys() & {"items", "values"}:
        node[key] = _prepared(node[key], keeps_connect_types)
    if "fields" in node:
        node["fields"] = [
            {"name": field["name"], "type": _prepared(field["type"], keeps_connect_types)}
            | ({"fallback": field["default"]} if "default" in field else {})
            for field in node["fields"]
        ]
    return node
