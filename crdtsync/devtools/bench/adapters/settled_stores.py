"""Two ways in which orders get into a store whose size is then measured: through a two-way hub, or directly."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import crdtsync
from crdtsync.devtools.bench.adapters import postgres_server
from crdtsync.devtools.bench.adapters.base import Adapter
from crdtsync.devtools.bench.adapters.hubs import ENTITY
from crdtsync.devtools.bench.adapters.orders import NEW, Orders
from crdtsync.devtools.bench.adapters.postgres_server import Postgres
from crdtsync.devtools.bench.adapters.records import EmbeddedRecords
from crdtsync.devtools.bench.adapters.table_copies import HubTwoWay

AT_ONCE = 10_000  # rows in one transaction or query of the source
BATCH = 200  # records in one batch of the direct writer


class SettledHub(HubTwoWay):
    """A hub that backfills the source, fills the target, and reads all echoes."""

    title = "crdtsync hub, settled two-way records"

    def fill(self, ids: range) -> None:
        """Store these orders, and close the store."""
        self.source.insert(ids, AT_ONCE)
        self.start()
        self.target.arrival(ids, NEW, self.wait_for)
        self.settle()
        self.hub.stop()


class DirectOrders(Adapter):
    """A node without a hub. PostgreSQL only supplies the rows, so that they are the same as the hub's."""

    title = "crdtsync, the same records written directly"
    semantics, durability, keeps = EmbeddedRecords.semantics, EmbeddedRecords.durability, EmbeddedRecords.keeps

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.source = Orders(Postgres(directory / "source"))

    @classmethod
    def missing(cls) -> str:
        return postgres_server.missing()

    @classmethod
    def version(cls) -> str:
        return crdtsync.__version__

    def fill(self, ids: range) -> None:
        """Store these orders, each with `node.map(key).update(row)`, and close the store."""
        self.source.insert(ids, AT_ONCE)
        with closing(EmbeddedRecords(self.directory)) as store:
            for first in range(0, len(ids), AT_ONCE):
                some = ids[first : first + AT_ONCE]
                records = {f"{ENTITY}:{id}": row for id, row in zip(some, self.source.rows(some), strict=True)}
                store.loader(records, BATCH)()

    def close(self) -> None:
        self.source.server.close()
