"""Neo4j as a target: records become nodes, and references become relationships.

It imports only the public names of `crdtsync.hub`, as a connector in another package would.

| module     | job                                                  |
|------------|------------------------------------------------------|
| `settings` | the keys of the hub file                             |
| `server`   | transactions with a deadline, and the driver's errors |
| `model`    | the labels and relationships that the flows stand for |
| `cypher`   | the text of every query                              |
| `values`   | values to properties, and back                       |
| `writer`   | writes a batch of records                            |
| `scanning` | reads the records back                               |
| `whole_rows` | nodes and others' relationships before a write, and putting them back |
"""

from __future__ import annotations

import threading
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import asdict
from functools import cached_property
from typing import Any, ClassVar
from urllib.parse import urlsplit

from crdtsync.hub import (
    CanIdentify,
    CanLookUp,
    CanScan,
    CanWrite,
    CascadedRows,
    Connector,
    Flow,
    HubObject,
    Identity,
    Mark,
    Page,
    Problem,
    Result,
    WholeRow,
    Write,
)
from crdtsync.hub.connectors.neo4j import cypher, model, scanning, whole_rows, writer
from crdtsync.hub.connectors.neo4j.server import Denied, Server, Statement
from crdtsync.hub.connectors.neo4j.settings import Neo4jOptions, Neo4jSettings

DEFAULT_PORT = 7687


class Neo4j(Connector, CanScan, CanWrite, CanIdentify, CanLookUp):
    Settings = Neo4jSettings
    Options = Neo4jOptions
    scans_cheaply = True
    keeps_only_copies = True

    # By system.  Its flows take turns: a parent and its child in two open transactions would not see each other.
    _turns: ClassVar[dict[str, threading.Lock]] = {}
    _has_schema = False

    @cached_property
    def _server(self) -> Server:
        return Server(self.settings, self.folder)

    @cached_property
    def _graph(self) -> model.Graph:
        return model.Graph(self.flows)

    @property
    def _turn(self) -> threading.Lock:
        return self._turns.setdefault(self.system.name, threading.Lock())

    def validate(self) -> list[Problem]:
        return list(model.problems(self.flows))

    def check(self) -> list[Problem]:
        self._server.query("RETURN 1")
        return []

    def identity(self) -> Identity:
        url, ids = urlsplit(self.settings.url), {}
        address = f"{url.hostname}:{url.port or DEFAULT_PORT}, database {self.settings.database}"
        samples = [Statement(cypher.any_node(kind)) for kind in self._graph.kinds.values()]
        marks, *nodes = self._server.run([Statement(cypher.MARKS), *samples])
        with suppress(Denied):
            if rows := self._server.query(cypher.DATABASE_ID):
                ids["database"] = str(rows[0][0])
        return Identity(ids, address, [Mark(*row) for row in marks], is_empty=not any(nodes))

    def leave_mark(self, mark: Mark) -> bool:
        """A mark is a node with a label of the hub's own."""
        stays = f"To delete it, run: MATCH (m:_CrdtsyncMark {{hub: '{mark.hub}'}}) DELETE m"
        self.stored_inventory.note(HubObject("node", "_CrdtsyncMark", stays=stays))
        with self._turn, suppress(Denied):
            self._server.query(cypher.LEAVE_MARK, **asdict(mark))
            return True
        return False

    def write(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        with self._turn:
            if not self._has_schema:
                for query in cypher.schema(self._graph):  # each needs a transaction of its own
                    self._server.query(query)
                self._has_schema = True
            return writer.write(self._server, self._graph, self._graph.kinds[flow.name], writes)

    def look_up(self, flow: Flow, writes: Sequence[Write]) -> list[WholeRow | None]:
        if flow.name not in self._graph.kinds:
            raise NotImplementedError(f"{flow.name} is a dry run.")
        return whole_rows.look_up(self._server, self._graph.kinds[flow.name], writes)

    def cascaded_rows(self, flow: Flow, writes: Sequence[Write]) -> Iterator[CascadedRows]:
        return whole_rows.cascaded_rows(self._server, self._graph.kinds[flow.name], writes)

    def put_back(self, flow: Flow, contents: Sequence[Any]) -> list[Result]:
        with self._turn:
            return whole_rows.put_back(self._server, self._graph, self._graph.kinds[flow.name], contents)

    def scan(self, flow: Flow, position: Any) -> Iterator[Page]:
        return scanning.scan(self._server, flow, self._graph.kinds[flow.name], position or "")

    def close(self) -> None:
        if (server := self.__dict__.pop("_server", None)) is not None:
            server.close()
