"""Writes a batch in one transaction: the nodes, their relationships, and those of the children that were waiting."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from crdtsync.hub import Result, Write
from crdtsync.hub.connectors.neo4j import cypher, values
from crdtsync.hub.connectors.neo4j.model import KEY, MANY, REFERS, Graph, Kind
from crdtsync.hub.connectors.neo4j.server import Refused, Server, Statement


def write(server: Server, graph: Graph, kind: Kind, writes: Sequence[Write]) -> list[Result]:
    """A batch that is refused is halved, down to the records at fault."""
    if not writes:
        return []
    if reserved := [name for each in writes for name in each.data if name == KEY or name.startswith(REFERS)]:
        refusal = Result("rejected", f"The hub needs the property `{reserved[0]}`. Give the field another in `map`.")
    else:
        try:
            live = [each.key for each in writes if not each.deleted]
            server.run([*_own_statements(kind, writes), *adoptions(server, graph, kind, live)])
            return [Result() for _ in writes]
        except Refused as error:
            refusal = Result("rejected", str(error), curable=error.is_curable)
    if len(writes) == 1:
        return [refusal]
    half = len(writes) // 2
    return write(server, graph, kind, writes[:half]) + write(server, graph, kind, writes[half:])


def _own_statements(kind: Kind, writes: Sequence[Write]) -> Iterator[Statement]:
    live = [each for each in writes if not each.deleted]
    if kind.joins:
        yield Statement(cypher.unjoin(kind), {"keys": [each.key for each in writes]})
    if deleted := [each.key for each in writes if each.deleted]:
        yield Statement(cypher.delete(kind), {"keys": deleted})
    if not live:
        return
    yield Statement(cypher.upsert(kind), {"rows": [_properties(kind, each) for each in live]})
    yield from links(kind, [each.key for each in live])


def links(kind: Kind, keys: list[str]) -> Iterator[Statement]:
    """They bring the relationships of these nodes in line with their references."""
    for reference in kind.references[:1] if kind.joins else kind.references:
        parameters = {"keys": keys, "field": reference.field}
        if not kind.joins:
            yield Statement(cypher.unlink(kind, reference), parameters)
        yield Statement(cypher.link(kind, reference), parameters)


def adoptions(server: Server, graph: Graph, kind: Kind, keys: list[str]) -> list[Statement]:
    """Only a new node can have children that wait for it.  An old one may have millions that do not."""
    children = list(graph.children(kind))
    if not (keys and children):
        return []
    new = sorted(set(keys) - {key for (key,) in server.query(cypher.existing(kind), keys=keys)})
    return [
        Statement(cypher.adopt(child, reference), {"keys": [*new, MANY], "field": reference.field})
        for child, reference in (children if new else ())
    ]


def _properties(kind: Kind, write: Write) -> dict[str, Any]:
    record = write.key_data | write.data
    properties = {name: values.to_property(value) for name, value in record.items()}
    for reference in kind.references:
        value = record.get(reference.column)
        keys, is_list = values.named_keys(value), isinstance(value, list)
        properties[reference.key_property] = None if not keys else MANY if is_list else keys[0]
        properties[reference.list_property] = keys if keys and is_list else None
    return properties | {KEY: write.key}
