"""Metafields: their names in a flow's map, their fields in a query, and their values in both directions."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any, NamedTuple

from crdtsync.hub.connectors.shopify.api import Node
from crdtsync.hub.connectors.shopify.mutations import Mutation
from crdtsync.hub.kit import jsontext

JSON_TYPES = ("json", "money", "rating", "link", "dimension", "volume", "weight")  # and all lists
TRUTHS = {"true": "true", "1": "true", "false": "false", "0": "false"}
FIELDS = "type value compareDigest"
SET = Mutation(
    "metafieldsSet",
    {"metafields": "[MetafieldsSetInput!]!"},
    f"metafields {{ {FIELDS} }}",
    "userErrors { code field message }",
)
DELETE = Mutation("metafieldsDelete", {"metafields": "[MetafieldIdentifierInput!]!"})


class Name(NamedTuple):
    namespace: str
    key: str

    def __str__(self) -> str:
        return f"{self.namespace}.{self.key}"

    @property
    def is_valid(self) -> bool:
        return bool(re.fullmatch(r"[\w$:-]{3,255}\.[\w-]{2,64}", str(self), re.ASCII))

    @property
    def alias(self) -> str:
        return "meta" + hashlib.sha256(str(self).encode()).hexdigest()[:12]

    def select(self, alias: str, fields: str = FIELDS) -> str:
        return (
            f"{alias}: metafield(namespace: {json.dumps(self.namespace)}, key: {json.dumps(self.key)}) {{ {fields} }}"
        )

    def input(self, owner: str, type: str, value: str, stored: Node | None) -> Node:
        """For `SET`, which fails unless the metafield is still as `stored`, or still absent."""
        digest = stored and stored["compareDigest"]
        return {"ownerId": owner, **self._asdict(), "type": type, "value": value, "compareDigest": digest}


def selection(names: Iterable[Name], fields: str = "type value") -> str:
    """Single fields rather than a connection, so that a bulk operation has them in the line of their owner."""
    return " ".join(name.select(name.alias, fields) for name in names)


def read(node: Node, names: Sequence[Name]) -> dict[str, Node]:
    """The values in a node that has `selection(names)`, by namespace and key.  One that is not set is None."""
    values: dict[str, Node] = {}
    for name in names:
        if name.alias in node:  # a bulk operation may be older than the flow's map
            values.setdefault(name.namespace, {})[name.key] = typed(node[name.alias])
    return values


def typed(metafield: Node | None) -> Any:
    """A value that does not fit its type, as after a change of the definition, stays text."""
    if metafield is None:
        return None
    type, text = metafield["type"], metafield["value"]
    with suppress(ValueError, ArithmeticError, KeyError):
        match type:
            case "number_integer":
                return int(text)
            case "number_decimal":
                return Decimal(text)
            case "boolean":
                return TRUTHS[text] == "true"
            case "date":
                return date.fromisoformat(text)
            case "date_time":
                return _in_utc(datetime.fromisoformat(text))
        if type in JSON_TYPES or type.startswith("list."):
            return jsontext.loads(text.encode())
    return text


def as_text(type: str, value: Any) -> str:
    """A value as Shopify takes it for a type.  Raises ValueError, ArithmeticError or KeyError."""
    match type:
        case "number_integer":
            if (amount := Decimal(str(value))) != int(amount):
                raise ValueError("not a whole number")
            return str(int(amount))
        case "number_decimal":
            return format(Decimal(str(value)), "f")
        case "boolean":
            return TRUTHS[str(value).lower()]
        case "date":
            return datetime.fromisoformat(str(value)).date().isoformat()
        case "date_time":
            return _in_utc(datetime.fromisoformat(str(value))).isoformat(timespec="seconds")
    return jsontext.dumps(value).decode() if isinstance(value, dict | list | tuple | bool) else str(value)


def type_for(value: Any) -> str:
    """The type of a new metafield that has no definition."""
    match value:
        case bool():
            return "boolean"
        case int():
            return "number_integer"
        case float() | Decimal():
            return "number_decimal"
        case datetime():
            return "date_time"
        case date():
            return "date"
        case list() | tuple() if all(isinstance(each, str) and "\n" not in each for each in value):
            return "list.single_line_text_field"
        case list() | tuple() | dict():
            return "json"
    return "multi_line_text_field" if "\n" in str(value) else "single_line_text_field"


def _in_utc(moment: datetime) -> datetime:
    return moment.astimezone(UTC) if moment.tzinfo else moment.replace(tzinfo=UTC)
