"""Delta Lake as a target, in a folder or on S3.  See docs/reference/connectors/delta.md.

| module        | job                                                              |
|---------------|------------------------------------------------------------------|
| `settings`    | the keys in the hub file                                         |
| `sink`        | applies a flow's batch in one commit, and reads its records back |
| `history`     | turns writes into versions with periods of validity              |
| `columns`     | the types of columns, and how values are stored under them       |
| `rows`        | finds and replaces rows in the data files, and joins small files |
| `table`       | the log: creation, ownership, commits and the removal of files   |
| `storage`     | what holds the files, and a folder that does                     |
| `bucket`      | the same on S3                                                   |
| `catalogue`   | the tables, for `table_like` and `hub init`                      |
| `alterations` | repeats a migration of a table's model                           |
| `conversion`  | gives a column's values another type                             |
| `moves`       | moves a table to another folder                                  |
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from crdtsync.hub.capabilities import CanDescribe, CanLookUp, CanScan, CanWrite
from crdtsync.hub.connector import Connector, Page, Problem, Result, Unavailable, Write
from crdtsync.hub.connectors.delta.catalogue import DeltaCatalogue
from crdtsync.hub.connectors.delta.settings import DeltaOptions, DeltaSettings
from crdtsync.hub.connectors.delta.sink import Sink
from crdtsync.hub.connectors.delta.storage import folder_name, reporting, storage_of
from crdtsync.hub.connectors.delta.table import Table
from crdtsync.hub.kit import expressions
from crdtsync.hub.kit.catalogue import Catalogue
from crdtsync.hub.kit.whole_rows import WholeRow
from crdtsync.hub.spec import Flow, System


class Delta(Connector, CanScan, CanWrite, CanLookUp, CanDescribe):
    Settings = DeltaSettings
    Options = DeltaOptions
    keeps_only_copies = True

    def __init__(self, system: System, flows: Sequence[Flow], folder: Path) -> None:
        super().__init__(system, flows, folder)
        self._storage = storage_of(self.settings, folder)
        self._tables: dict[str, Table] = {}  # by resource
        self._sinks: dict[str, Sink] = {}  # by flow

    @classmethod
    def defaults(cls, flow: Mapping[str, Any]) -> dict[str, Any]:
        usual = {"resource": flow["entity"], "tier": "batch", "batch_size": 50_000}
        return usual | {"deliver": "changes", "batch_size": 10_000} if flow.get("mode") == "history" else usual

    @classmethod
    def keeps_versions(cls, flow: Flow) -> bool:
        return bool(flow.options.mode == "history")

    def _table(self, resource: str) -> Table:
        if resource not in self._tables:
            name, keep = folder_name(resource), self.settings.keep_old_files
            self._tables[resource] = Table(self._storage, name, keep, self.stored_notes, self.clock)
        return self._tables[resource]

    def _sink(self, flow: Flow) -> Sink:
        if flow.name not in self._sinks:
            self._sinks[flow.name] = Sink(self._table(flow.resource), flow, self.clock)
        return self._sinks[flow.name]

    def validate(self) -> list[Problem]:
        problems, users = list[Problem](), dict[str, Flow]()
        for flow in self.flows:
            problems += _mistakes(flow)
            if (first := users.setdefault(folder_name(flow.resource), flow)) is not flow:
                problems.append(
                    Problem(f"{first.name} has this table. Give each its own `resource`.", flow, "resource")
                )
        return problems

    def check(self) -> list[Problem]:
        with reporting(self._storage):
            if obstacle := self._storage.obstacle():
                return [Problem(obstacle, key="path")]
            problems = []
            for flow in self.flows:
                (table := self._table(flow.resource)).load()
                try:
                    table.require_own(flow.options.mode)
                except Unavailable as error:
                    problems.append(Problem(str(error), flow, "resource"))
            return problems

    def catalogue(self) -> Catalogue:
        return DeltaCatalogue(self._storage, self._table, self.flows)

    def data_epoch(self, flow: Flow) -> str:
        with reporting(self._storage):
            (table := self._table(flow.resource)).glance()
            return table.epoch

    def write(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        with reporting(self._storage), self._table(flow.resource).lock:
            return self._sink(flow).write(writes)

    def delete_old_files(self, flow: Flow) -> None:
        with reporting(self._storage), self._table(flow.resource).lock:
            self._sink(flow).purge()

    def scan(self, flow: Flow, position: Any) -> Iterator[Page]:
        """It reads one version of the table, so an interrupted scan starts again."""
        with reporting(self._storage):
            yield from self._sink(flow).scan()

    def look_up(self, flow: Flow, writes: Sequence[Write]) -> list[WholeRow | None]:
        if self.keeps_versions(flow):
            raise NotImplementedError("A history destroys nothing.")
        with reporting(self._storage):
            return self._sink(flow).look_up(writes)

    def put_back(self, flow: Flow, contents: Sequence[Any]) -> list[Result]:
        with reporting(self._storage), self._table(flow.resource).lock:
            return self._sink(flow).put_back(contents)


def _mistakes(flow: Flow) -> Iterator[Problem]:
    if flow.inbound:
        yield Problem('Delta Lake cannot be a source. Use direction = "out".', flow, "direction")
    if not flow.resource:
        yield Problem("Set `resource` to the name of the table.", flow, "resource")
    if not flow.creates:
        yield Problem("A Delta table gets every record. Remove `creates`.", flow, "creates")
    if flow.schema == "whole":
        yield Problem("A Delta table has no indexes, constraints or triggers. Remove `schema`.", flow, "schema")
    if any(len(expressions.plain_path(path) or ()) != 1 for path in flow.key_paths):
        yield Problem("`key` must name columns, and not parts of one.", flow, "key")
