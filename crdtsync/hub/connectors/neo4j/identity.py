"""Tells which database answers.  A mark is a node with a label of the hub's own."""

from __future__ import annotations

from dataclasses import asdict
from urllib.parse import urlsplit

from crdtsync.hub import Identity, Mark
from crdtsync.hub.connectors.neo4j import cypher
from crdtsync.hub.connectors.neo4j.model import Graph
from crdtsync.hub.connectors.neo4j.server import Denied, Server, Statement
from crdtsync.hub.connectors.neo4j.settings import Neo4jSettings

DEFAULT_PORT = 7687


def identity(server: Server, settings: Neo4jSettings, graph: Graph) -> Identity:
    url = urlsplit(settings.url)
    address = f"{url.hostname}:{url.port or DEFAULT_PORT}, database {settings.database}"
    samples = [Statement(cypher.any_node(kind)) for kind in graph.kinds.values()]
    marks, *nodes = server.run([Statement(cypher.MARKS), *samples])
    return Identity(_ids(server), address, [Mark(*row) for row in marks], is_empty=not any(nodes))


def _ids(server: Server) -> dict[str, str]:
    try:
        (rows,) = server.run([Statement(cypher.DATABASE_ID)])
    except Denied:
        return {}
    return {"database": str(rows[0][0])} if rows else {}


def leave_mark(server: Server, mark: Mark) -> bool:
    try:
        server.run([Statement(cypher.LEAVE_MARK, asdict(mark))])
    except Denied:
        return False
    return True
