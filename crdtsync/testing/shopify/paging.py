"""Search strings and pages of the stand-in's GraphQL connections."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime
from itertools import islice
from typing import Any

from graphql import GraphQLError

Node = dict[str, Any]
PAGE_MAX = 250
TERM = re.compile(r"""(\w+):(>=|>|)(?:"((?:[^"\\]|\\.)*)"|'([^']*)'|(\S+))""", re.DOTALL)


class Search:
    """A search string.  Terms with the same name are alternatives."""

    def __init__(self, query: str | None, *supported: str) -> None:
        self.terms: dict[str, list[str]] = {}
        for name, comparison, double, single, bare in TERM.findall(query or ""):
            if name + comparison not in supported:
                raise GraphQLError(f"The stand-in cannot search for {name}:{comparison} here")
            self.terms.setdefault(name + comparison, []).append(re.sub(r"\\(.)", r"\1", double) or single or bare)

    def since(self, name: str) -> int:
        return int(datetime.fromisoformat(self.terms[name][0]).timestamp()) if name in self.terms else 0

    def last_id(self, after: str | None) -> int:
        return max(int(self.terms.get("id>", ["0"])[0]), int(after or 0))


def connection(rows: Iterable[tuple[Any, Any]], view: Callable[[Any], Node], first: int | None) -> Node:
    """One page of (cursor, record) pairs."""
    if first is None or not 0 < first <= PAGE_MAX:
        raise GraphQLError(f"`first` must be between 1 and {PAGE_MAX}")
    page = list(islice(rows, first + 1))
    nodes = [view(record) for _, record in page[:first]]
    info = {"hasNextPage": len(page) > first, "endCursor": json.dumps(page[len(nodes) - 1][0]) if page else None}
    return {"nodes": nodes, "edges": lambda _: [{"node": node} for node in nodes], "pageInfo": info}


def listed(records: Sequence[Any], view: Callable[[Any], Node]) -> Callable[..., Node]:
    """The resolver of a connection over a list."""

    def resolve(_: Any, first: int | None = None, after: str | None = None) -> Node:
        return connection(islice(enumerate(records, 1), int(after or 0), None), view, first)

    return resolve
