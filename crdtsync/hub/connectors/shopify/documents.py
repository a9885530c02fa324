"""Builds GraphQL documents, with pages that keep each under Shopify's limit of 1,000 points.

Costs follow the documented rules: an object costs 1, and a connection 2 plus the nodes that it asks for.  Shopify
charges less than that for large pages.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import cached_property

COST_MAX = 990  # of a page's nodes
PAGE_MAX = 250
MORE = "pageInfo { hasNextPage endCursor }"
PLAIN_FRAGMENT = re.compile(r"\.\.\. on \w+ {[^{}]*}")  # it has no object, and so costs nothing


def cost(fields: str) -> int:
    """Return the cost in points of querying one object with these fields."""
    total, copies = 1, [1]
    for first, brace in re.findall(r"(?:first: (\d+)\) )?([{}])", PLAIN_FRAGMENT.sub("", fields.replace(MORE, ""))):
        if brace == "}":
            copies.pop()
        else:
            total += copies[-1] * (2 if first else 1)
            copies.append(copies[-1] * int(first or 1))
    return total


def page_size(fields: str, most: int = PAGE_MAX) -> int:
    return max(1, min(most, COST_MAX // cost(fields)))


def search(connection: str, fields: str, arguments: str = "", most: int = PAGE_MAX) -> str:
    given = f"first: {page_size(fields, most)}, after: $after, query: $search" + (arguments and f", {arguments}")
    return f"query($search: String, $after: String) {{ {connection}({given}) {{ nodes {{ {fields} }} {MORE} }} }}"


def listing(connection: str, fields: str, arguments: str = "") -> str:
    given = "first: 250, after: $after" + (arguments and f", {arguments}")
    return f"query($after: String) {{ {connection}({given}) {{ nodes {{ {fields} }} {MORE} }} }}"


@dataclass(frozen=True)
class Nested:
    """A connection of an object.  Its first page comes with the object, and `more` reads the others."""

    kind: str  # of the object
    name: str
    own_fields: str
    first: int
    inner: Nested | None = None  # a connection of its nodes
    arguments: str = ""  # others than those for paging, each followed by a comma

    @cached_property
    def fields(self) -> str:
        return f"{self.own_fields} {self.inner or ''}"

    @cached_property
    def more(self) -> str:
        given = f"{self.arguments}first: {page_size(self.fields)}, after: $after"
        page = f"{self.name}({given}) {{ nodes {{ {self.fields} }} {MORE} }}"
        return f"query($id: ID!, $after: String) {{ node(id: $id) {{ ... on {self.kind} {{ {page} }} }} }}"

    def __str__(self) -> str:
        return f"{self.name}({self.arguments}first: {self.first}) {{ nodes {{ {self.fields} }} {MORE} }}"


@dataclass(frozen=True)
class Lookup:
    """Reads objects of one kind by their global ids."""

    kind: str
    own_fields: str
    nested: tuple[Nested, ...] = ()

    @cached_property
    def fields(self) -> str:
        return " ".join([self.own_fields, *map(str, self.nested)])

    @cached_property
    def document(self) -> str:
        return f"query($ids: [ID!]!) {{ nodes(ids: $ids) {{ ... on {self.kind} {{ {self.fields} }} }} }}"

    @cached_property
    def size(self) -> int:
        return page_size(self.fields)
