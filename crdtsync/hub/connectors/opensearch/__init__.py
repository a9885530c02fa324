"""OpenSearch and Elasticsearch: keeps an index in step with an entity."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import opensearchpy

from crdtsync.hub.capabilities import CanIdentify, CanLookUp, CanScan, CanWrite
from crdtsync.hub.connector import Connector, Page, Problem, Result, Write
from crdtsync.hub.connectors.opensearch import scanning, whole_rows
from crdtsync.hub.connectors.opensearch.identity import Cluster
from crdtsync.hub.connectors.opensearch.indexes import Index
from crdtsync.hub.connectors.opensearch.server import Server
from crdtsync.hub.connectors.opensearch.settings import INDEX_ADVICE, INDEX_NAME, OpenSearchSettings, index_of
from crdtsync.hub.connectors.opensearch.writer import Batch, Tombstones
from crdtsync.hub.kit import expressions
from crdtsync.hub.kit.hub_objects import HubObject
from crdtsync.hub.kit.identities import Identity, Mark
from crdtsync.hub.kit.whole_rows import WholeRow
from crdtsync.hub.spec import Flow, System


class OpenSearch(Connector, CanScan, CanWrite, CanIdentify, CanLookUp):
    Settings = OpenSearchSettings
    scans_cheaply = True
    keeps_only_copies = True

    def __init__(self, system: System, flows: Sequence[Flow], folder: Path) -> None:
        super().__init__(system, flows, folder)
        self._server = Server(system.type, self.settings, folder)
        self._tombstones = Tombstones(self._server)
        self._cluster = Cluster(self._server, self._tombstones)

    @contextmanager
    def _requests(self) -> Iterator[None]:
        """To the cluster whose identity the hub has checked."""
        with self._server.requests():
            self._cluster.require_same()
            yield

    def _index(self, flow: Flow) -> Index:
        return Index(self._server, index_of(flow), self.stored_notes)

    def validate(self) -> list[Problem]:
        problems = []
        for flow in self.flows:
            if flow.inbound:
                problems.append(Problem('An index cannot be a source. Use direction = "out".', flow, "direction"))
            if not INDEX_NAME.fullmatch(index_of(flow)):
                problems.append(Problem(f"`resource` {INDEX_ADVICE}", flow, "resource"))
            if not flow.creates:
                problems.append(Problem("Indexing always creates documents. Remove `creates`.", flow, "creates"))
            if next(other for other in self.flows if index_of(other) == index_of(flow)).entity != flow.entity:
                message = "Two entities in one index would overwrite each other where their keys are equal."
                problems.append(Problem(f"{message} Give each its own `resource`.", flow, "resource"))
        return problems

    def check(self) -> list[Problem]:
        with self._server.requests():
            self._tombstones.versions(["check"])
            return [problem for flow in self.flows for problem in self._check_mapping(flow)]

    def _check_mapping(self, flow: Flow) -> Iterator[Problem]:
        try:
            indexes = self._server.client.indices.get_mapping(index=index_of(flow))
        except opensearchpy.NotFoundError:
            message = f"The index {index_of(flow)} does not exist. The server will create it and guess the field types."
            yield Problem(f"{message} To choose them, create it first.", flow, "resource", warning=True)
            return
        if self._index(flow).definitions() is None:
            message = f"The user may not read the settings of {index_of(flow)}, so the hub cannot restore its mapping."
            yield Problem(f"{message} Grant that, in case the index is deleted.", flow, "resource", warning=True)
        written = [path for field, path in flow.map.items() if field not in flow.read_only]
        names = {name for path in (*flow.key_paths, *written) for name in (expressions.plain_path(path) or ())[:1]}
        for index, found in indexes.items():
            mapping = found["mappings"]
            if mapping.get("dynamic") == "strict" and (missing := sorted(names - set(mapping.get("properties", ())))):
                yield Problem(f"The strict mapping of {index} lacks {', '.join(missing)}. Add them.", flow, "map")

    def identity(self) -> Identity:
        with self._server.requests():
            return self._cluster.identity(sorted({index_of(flow) for flow in self.flows}))

    def leave_mark(self, mark: Mark) -> bool:
        stays = "It has the marks and the tombstones of all hubs that write to this cluster. If none does, delete it."
        self.stored_inventory.note(HubObject("hidden index", self._tombstones.index, stays=stays))
        with self._requests():
            return self._cluster.leave_mark(mark)

    def data_epoch(self, flow: Flow) -> str:
        with self._requests():
            return self._index(flow).epoch()

    def write(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        with self._requests():
            index, batch = self._index(flow), Batch(self._server, self._tombstones, flow, writes)
            index.prepare_write()
            results = batch.send()
            if batch.began_a_shard:
                index.undo_creation(batch.indexed)
        return results

    def look_up(self, flow: Flow, writes: Sequence[Write]) -> list[WholeRow | None]:
        with self._requests():
            return whole_rows.look_up(self._server, flow, writes)

    def put_back(self, flow: Flow, contents: Sequence[Any]) -> list[Result]:
        return self.write(flow, list(map(whole_rows.restoring, contents)))

    def scan(self, flow: Flow, position: Any) -> Iterator[Page]:
        """A scroll cannot be resumed, so an interrupted scan starts again."""
        with self._requests():
            yield from scanning.scan(self._server, self._index(flow), flow)

    def close(self) -> None:
        self._server.close()
