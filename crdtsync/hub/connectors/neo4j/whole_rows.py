"""Nodes as they are before the hub changes or deletes them, and putting them back.

A deletion takes along the relationships that others have added.  Those that the hub has made follow from the nodes'
properties, so they are not saved.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Any, TypedDict

from crdtsync.hub import CascadedRows, Result, WholeRow, Write
from crdtsync.hub.connectors.neo4j import cypher, scanning, values, writer
from crdtsync.hub.connectors.neo4j.model import KEY, Graph, Kind, is_name
from crdtsync.hub.connectors.neo4j.server import Refused, Server, Statement

TABLE = "relationships"
PAGE = 500

Properties = dict[str, Any]


class Node(TypedDict):
    key: str
    labels: list[str]
    properties: Properties


class End(TypedDict):
    """The other node of a relationship.  Neo4j uses the id of a deleted node again, so an id alone is not enough."""

    key: str | None  # if it is one of the hub's nodes
    labels: list[str]
    id: str
    digest: str


class Relationship(TypedDict):
    type: str
    is_outgoing: bool
    properties: Properties
    other: End


class Relationships(TypedDict):
    key: str
    relationships: list[Relationship]


def look_up(server: Server, kind: Kind, writes: Sequence[Write]) -> list[WholeRow | None]:
    deleted = [write.key for write in writes if write.deleted]
    counting = [
        Statement(cypher.count_foreign(kind, is_outgoing), {"keys": deleted, "all": deleted})
        for is_outgoing in ((True, False) if deleted else ())
    ]
    nodes, *counted = server.run([Statement(cypher.whole(kind), {"keys": [each.key for each in writes]}), *counting])
    counts = Counter[str]()
    for key, count in chain(*counted):
        counts[key] += count
    found = {
        key: WholeRow(
            scanning.record(properties),
            Node(key=key, labels=labels, properties=_storable(properties)),
            {TABLE: counts[key]} if counts[key] else {},
        )
        for key, labels, properties in nodes
    }
    return [found.get(write.key) for write in writes]


def cascaded_rows(server: Server, kind: Kind, writes: Sequence[Write]) -> Iterator[CascadedRows]:
    deleted = [write.key for write in writes if write.deleted]
    for is_outgoing in (True, False):
        for key, _ in server.query(cypher.count_foreign(kind, is_outgoing), keys=deleted, all=deleted):
            parameters = {"keys": [key], "all": deleted, "after": "", "size": PAGE}
            while rows := server.query(cypher.page_of_foreign(kind, is_outgoing), **parameters):
                page = [
                    Relationship(type=type, is_outgoing=is_outgoing, properties=_storable(own), other=_end(*other))
                    for _, type, own, *other in rows
                ]
                yield CascadedRows(key, TABLE, len(page), Relationships(key=key, relationships=page))
                parameters["after"] = rows[-1][0]


def put_back(server: Server, graph: Graph, kind: Kind, contents: Sequence[Any]) -> list[Result]:
    """The nodes come first, because a relationship may join two of them."""
    results = {}
    for place, content in sorted(enumerate(contents), key=lambda each: TABLE in each[1]):
        try:
            is_node = TABLE not in content
            results[place] = _put_node(server, graph, kind, content) if is_node else _put_page(server, kind, content)
        except Refused as error:
            results[place] = Result("rejected", str(error), curable=error.is_curable)
    return [results[place] for place in range(len(contents))]


def _put_node(server: Server, graph: Graph, kind: Kind, node: Node) -> Result:
    keys, labels = [node["key"]], list(filter(is_name, node["labels"]))
    if present := server.query(cypher.whole(kind), keys=keys):
        query = cypher.replace(kind, [label for label in labels if label not in present[0][1]])
    else:
        query = cypher.create(labels)
    unjoining = [Statement(cypher.unjoin(kind), {"keys": keys})] if kind.joins else []
    replacing = Statement(query, {"key": node["key"], "properties": node["properties"]})
    server.run([*unjoining, replacing, *writer.links(kind, keys), *writer.adoptions(server, graph, kind, keys)])
    return Result()


def _put_page(server: Server, kind: Kind, page: Relationships) -> Result:
    """Equal relationships between two nodes are counted, so that a repeat adds none."""
    wanted, lost = Counter[str](), 0
    for each in page["relationships"]:
        type, is_outgoing, properties = each["type"], each["is_outgoing"], each["properties"]
        if not is_name(type) or (other := _find(server, each["other"])) is None:
            lost += 1
            continue
        parameters = {"key": page["key"], "other": other, "properties": properties}
        wanted[name := _digest([other, type], properties)] += 1
        present = server.query(cypher.foreign_between(kind, type, is_outgoing), **parameters)
        if sum(_storable(found) == properties for (found,) in present) < wanted[name]:
            lost += not server.query(cypher.add_foreign(kind, type, is_outgoing), **parameters)
    if lost:
        reason = f"{lost} relationships of {page['key']!r} were not put back: a node at their end is gone or changed."
        return Result("rejected", reason, curable=True)
    return Result()


def _end(id: str, labels: list[str], properties: Properties) -> End:
    return End(key=properties.get(KEY), labels=labels, id=id, digest=_digest(labels, properties))


def _find(server: Server, end: End) -> str | None:
    """The id that the node has now."""
    if end["key"] is None:
        rows = server.query(cypher.NODE_BY_ID, id=end["id"])
        return end["id"] if any(_digest(*row) == end["digest"] for row in rows) else None
    labels = filter(is_name, end["labels"])
    found = server.run([Statement(cypher.node_by_key(label), {"key": end["key"]}) for label in labels])
    ids = {id for rows in found for (id,) in rows}
    return str(ids.pop()) if len(ids) == 1 else None


def _storable(properties: Properties) -> Properties:
    return {name: values.from_property(value) for name, value in properties.items()}


def _digest(names: list[str], properties: Properties) -> str:
    return hashlib.sha256(repr([sorted(names), sorted(_storable(properties).items())]).encode()).hexdigest()[:32]
