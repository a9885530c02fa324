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
"""

from __future__ import annotations

import threading
from collections.abc import Iterator, Sequence
from functools import cached_property
from typing import Any, ClassVar

from crdtsync.hub import Connector, Flow, Page, Problem, Result, Write
from crdtsync.hub.connectors.neo4j import cypher, model, scanning, writer
from crdtsync.hub.connectors.neo4j.server import Server, Statement
from crdtsync.hub.connectors.neo4j.settings import Neo4jOptions, Neo4jSettings


class Neo4j(Connector):
    Settings = Neo4jSettings
    Options = Neo4jOptions
    scans_cheaply = True

    # By system.  Its flows take turns: a parent and its child in two open transactions would not see each other.
    _turns: ClassVar[dict[str, threading.Lock]] = {}
    _has_schema = False

    @cached_property
    def _server(self) -> Server:
        return Server(self.settings, self.folder)

    @cached_property
    def _graph(self) -> model.Graph:
        return model.Graph(self.flows)

    def validate(self) -> list[Problem]:
        return list(model.problems(self.flows))

    def check(self) -> list[Problem]:
        self._server.run([Statement("RETURN 1")])
        return []

    def write(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        with self._turns.setdefault(self.system.name, threading.Lock()):
            if not self._has_schema:
                for query in cypher.schema(self._graph):  # each needs a transaction of its own
                    self._server.run([Statement(query)])
                self._has_schema = True
            return writer.write(self._server, self._graph, self._graph.kinds[flow.name], writes)

    def scan(self, flow: Flow, position: Any) -> Iterator[Page]:
        return scanning.scan(self._server, flow, self._graph.kinds[flow.name], position or "")

    def close(self) -> None:
        if (server := self.__dict__.pop("_server", None)) is not None:
            server.close()
