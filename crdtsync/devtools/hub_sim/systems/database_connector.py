"""The connector of the simulator's database.

It is the hub's SQLite connector wherever rows are read or written: scans, ranges, writes, renames, transactions, the
fence, the catalogue, local ids and whole rows.  Its stream and its identity are those of a server.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from typing import Any

from crdtsync.devtools.hub_sim.systems.connector import Address, MemoryConnector
from crdtsync.devtools.hub_sim.systems.database import Database
from crdtsync.devtools.hub_sim.systems.engine import LOG
from crdtsync.devtools.hub_sim.systems.journal import Cause
from crdtsync.devtools.hub_sim.systems.replication import SLOT_AHEAD, Position, Replication
from crdtsync.hub.connector import Page, Problem, Result, Write
from crdtsync.hub.connectors.sql import hub_marks, quote
from crdtsync.hub.connectors.sql.fences import Fence
from crdtsync.hub.connectors.sqlite import SQLite, checks, database, fence, identity
from crdtsync.hub.connectors.sqlite.change_table import ChangeTable
from crdtsync.hub.connectors.sqlite.database import Transaction
from crdtsync.hub.connectors.sqlite.delivery_numbers import SQLiteNumbers
from crdtsync.hub.connectors.sqlite.ids import SQLiteNumbering
from crdtsync.hub.kit.identities import Identity, Mark
from crdtsync.hub.kit.whole_rows import CascadedRows
from crdtsync.hub.spec import Flow, System


class Session(database.Database):
    """Gives the parts of the SQLite connector their transactions on the server's engine, in place of a file."""

    def __init__(self, connector: DatabaseConnector) -> None:
        super().__init__(Path(), "", 0, Fence(connector.system.name, connector.flows, lambda: connector.term))
        self._connector = connector  # `path` is the working directory, since the catalogue asks whether it exists
        self.file_name = connector.address
        self.cause: Cause = "write"

    @contextmanager
    def reading(self) -> Iterator[Transaction]:
        with self._connector.call("query"), self._unavailable_on_error():
            if self.joined is not None:
                yield self.joined
                return
            server = self._connector.server
            with server.engine.reading(server.page_rows) as db:
                yield db

    def reading_header(self) -> AbstractContextManager[Transaction]:  # type: ignore[override]
        return self.reading()

    def reading_briefly(self) -> AbstractContextManager[Transaction]:  # type: ignore[override]
        return self.reading()

    def exists(self) -> bool:
        return True

    def data_version(self) -> str:
        """The server has no file whose state would show a commit."""
        return ""

    @contextmanager
    def writing(self, *, wait: bool = True) -> Iterator[Transaction]:
        with self._connector.call("query", commits=self.joined is None), self._unavailable_on_error():
            engine = self._connector.server.engine
            if self.joined is not None:
                with self.joined.savepoint(), engine.causing(self.cause):
                    yield self.joined
                return
            writing = engine.writing("hub", self._fence, has_foreign_keys=self.has_foreign_keys)
            with writing as db, engine.causing(self.cause):
                fence.enter(db.connection, self._fence)
                yield db


class DatabaseConnector(MemoryConnector[Database], SQLite):
    Settings = Address  # type: ignore[assignment]
    _database: Session

    def __init__(self, system: System, flows: Sequence[Flow], folder: Path) -> None:
        super().__init__(system, flows, folder)
        self._database = Session(self)
        self._inbound = []  # its log is simulated, so the catalogue has no triggers to renew
        self._numbers = SQLiteNumbers(self._database, Fence())  # without a term, it fences as a server does
        self._stamp = 0

    def close(self) -> None:
        """It has no connections."""

    def _scanning(self) -> AbstractContextManager[Transaction]:  # type: ignore[override]
        return self._database.reading()

    @property
    def in_transaction(self) -> bool:
        return self._database.joined is not None

    def check(self) -> list[Problem]:
        with self._database.reading() as db:
            return [problem for problem in checks.problems(db, self.flows) if problem.key != "path"]

    def numbering(self) -> SQLiteNumbering:
        return SQLiteNumbering(self._database, LOG)

    def identity(self) -> Identity:
        server, lineage, name = self.server, self.server.lineage, self.system.name
        with self._database.reading() as db:
            marks = [Mark(*row) for row in db.rows(hub_marks.SELECT)] if db.has(hub_marks.TABLE) else []
            is_empty = hub_marks.is_empty(name, self.flows, marks, lambda table: _has_rows(db, table))
        position = Position(*stored) if (stored := self.stream_position()) else None
        histories = [f"{lineage.database_id}/{history}" for history in lineage.histories]
        since_promotion = server.promoted_at and self.network.clock.monotonic() - server.promoted_at
        return Identity(
            {"server": lineage.server_id, "database": lineage.database_id},
            self.address,
            marks,
            is_empty,
            renewable_ids=["database"],
            instance=str(server.process),
            history=histories[-1],
            predecessors=histories[:-1],
            promoted=None if since_promotion is None else self.clock.time() - since_promotion,
            ids_in_position={"server": position.server_id, "database": position.database_id} if position else {},
            is_past_position=position is not None and position.gap_in(lineage, name) is SLOT_AHEAD,
        )

    def leave_mark(self, mark: Mark) -> bool:
        with self._database.writing() as db:
            db.execute(identity.CREATE)
            db.execute(identity.UPSERT, (mark.hub, mark.system, mark.counter))
        return True

    def postpones_mark(self, *, is_stopping: bool) -> bool:
        """A server takes a mark at any time.  SQLite's rule would look at the real age of the working directory."""
        return False

    def mirror_obstacle(self, flows: Sequence[Flow], *, checks_references: bool = False) -> str:
        if not self.server.allows_mirror:
            return "Foreign keys cannot be turned off."
        return super().mirror_obstacle(flows, checks_references=checks_references)

    def _mirror_version(self) -> object:
        return self.catalogue().schema_version()

    def data_epoch(self, flow: Flow) -> str:
        return self.server.data_epoch(flow.resource)

    def stream(self, position: Any) -> Iterator[Page]:
        return Replication(self, self.server).pages(position)

    def cascaded_rows(self, flow: Flow, writes: Sequence[Write]) -> Iterator[CascadedRows]:
        with self.call("cascaded_rows"):  # all at once, since the engine keeps no snapshot while others work
            pages = list(super().cascaded_rows(flow, writes))
        yield from pages

    def referring_rows(
        self, flow: Flow, writes: Sequence[Write], child: Flow, columns: Mapping[str, str]
    ) -> Iterator[tuple[str, dict[str, Any]]]:
        with self.call("referring_rows"):
            rows = list(super().referring_rows(flow, writes, child, columns))
        yield from rows

    def rewrite(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        self._database.cause = "rewrite"
        try:
            results = super().rewrite(flow, writes)
        finally:
            self._database.cause = "write"
        db = self.server.engine.writer
        assert db is not None
        done = (write for write, result in zip(writes, results, strict=True) if result.status == "ok")
        db.rewritten += [(flow.resource, write.previous or write.key_data, write.key_data) for write in done]
        return results

    def put_back(self, flow: Flow, contents: Sequence[Any]) -> list[Result]:
        self._database.cause = "put_back"
        try:
            return super().put_back(flow, contents)
        finally:
            self._database.cause = "write"

    @contextmanager
    def transaction(self) -> Iterator[None]:
        with ExitStack() as open_transaction:
            with self.call("transaction"):
                open_transaction.enter_context(super().transaction())
            yield
            with self.call("commit", commits=True):
                open_transaction.close()

    def _is_read(self, flow: Flow) -> bool:
        """So `write` leaves no stamps.  Only a file needs them for `data_epoch`."""
        return True

    @contextmanager
    def _versioned(
        self, flow: Flow, transaction: Callable[[], AbstractContextManager[Transaction]]
    ) -> Iterator[ChangeTable]:
        """The server keeps its versions ascending through every accident."""
        with transaction() as db:
            yield ChangeTable(db, LOG)


def _has_rows(db: Transaction, table: str) -> bool:
    return db.has(table) and bool(db.rows(f"SELECT 1 FROM {quote(table)} LIMIT 1"))
