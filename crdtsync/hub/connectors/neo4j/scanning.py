"""Reads a flow's nodes back, in the order of their keys.

A record whose relationships are not those of its references is left out.  The hub then takes it for missing, and
writes it again.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from crdtsync.hub import Event, Flow, Page
from crdtsync.hub.connectors.neo4j import cypher, values
from crdtsync.hub.connectors.neo4j.model import KEY, REFERS, Kind
from crdtsync.hub.connectors.neo4j.server import Server

PAGE_MIN, PAGE_MAX = 8, 1000  # nodes
PAGE_BYTES = 8 << 20

Nodes = dict[str, dict[str, Any]]  # their properties, by key


def scan(server: Server, flow: Flow, kind: Kind, after: str) -> Iterator[Page]:
    size = PAGE_MIN
    while rows := server.query(cypher.page(kind), after=after, size=size):
        nodes: Nodes = {properties[KEY]: properties for (properties,) in rows}
        after, wrong = rows[-1][0][KEY], set(_badly_linked(server, kind, nodes))
        events = [Event(flow.resource, record(node), current=True) for key, node in nodes.items() if key not in wrong]
        yield Page(events, after)
        largest = max(len(repr(node)) for node in nodes.values())
        size = max(min(4 * size, PAGE_MAX, PAGE_BYTES // largest), 1)


def record(node: dict[str, Any]) -> dict[str, Any]:
    names = [name for name in node if name != KEY and not name.startswith(REFERS)]
    return {name: values.from_property(node[name]) for name in names}


def _badly_linked(server: Server, kind: Kind, nodes: Nodes) -> Iterator[str]:
    for reference in kind.references:
        for key, node in nodes.items():
            if (reference.key_property in node) != bool(values.named_keys(node.get(reference.column))):
                yield key  # it was written before the hub file had this reference
        if not kind.joins:
            rows = server.query(cypher.links(kind, reference), keys=list(nodes), field=reference.field)
            yield from (key for key, linked, parents in rows if sorted(linked) != sorted(parents))
    if kind.joins:
        rows = server.query(cypher.joined(kind), keys=list(nodes))
        yield from (key for key, properties in rows if properties != nodes[key])
