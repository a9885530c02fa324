"""PostgreSQL 14 or later: snapshots and logical replication in, upserts and history tables out.

| module        | job                                                       |
|---------------|-----------------------------------------------------------|
| `settings`    | the keys of the hub file                                  |
| `database`    | connections, and what the catalog says about a table      |
| `values`      | PostgreSQL's text format to Python values, and JSON back  |
| `rows`        | rows to events, and their versions                        |
| `pgoutput`    | the parser of the replication protocol                    |
| `publication` | creates the publication and the slot                      |
| `replication` | follows the slot, and confirms what the hub has stored    |
| `snapshot`    | scans a table while the stream runs                       |
| `rowsets`     | the rows of a batch as a relation in SQL                  |
| `writer`      | upserts and history rows                                  |
| `checks`      | `crdtsync hub check`                                      |
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

from crdtsync.hub.connector import Connector, Page, Problem, Result, Write
from crdtsync.hub.connectors.postgres import checks, snapshot
from crdtsync.hub.connectors.postgres.database import Database, unavailable_on_error
from crdtsync.hub.connectors.postgres.publication import Publication
from crdtsync.hub.connectors.postgres.replication import Replication
from crdtsync.hub.connectors.postgres.settings import Options, Settings
from crdtsync.hub.connectors.postgres.writer import Writer
from crdtsync.hub.spec import Flow, System


class Postgres(Connector):
    Settings = Settings
    Options = Options
    marks_own_writes = True

    def __init__(self, system: System, flows: Sequence[Flow], folder: Path) -> None:
        super().__init__(system, flows, folder)
        self.db = Database(self.settings)
        self.publication = Publication(self.db, system.name, [flow for flow in flows if flow.inbound])

    def validate(self) -> list[Problem]:
        return list(checks.validate(self.flows))

    def check(self) -> list[Problem]:
        with unavailable_on_error():
            return list(checks.check(self.db, self.publication, self.flows))

    def stream(self, position: Any) -> Iterator[Page]:
        with unavailable_on_error(), closing(Replication(self.db, self.publication)) as replication:
            yield from replication.follow(position)

    def lists_records(self, flow: Flow) -> bool:
        return bool(flow.options.mode != "outbox")

    def scan(self, flow: Flow, position: Any) -> Iterator[Page]:
        with unavailable_on_error():
            yield from snapshot.scan(self.db, flow, self.flows, position)

    def write(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        with unavailable_on_error():
            slot = self.publication.slot if self.publication.flows else ""
            return Writer(self.db, flow, self.flows, slot).write(writes)

    def close(self) -> None:
        self.db.close()
