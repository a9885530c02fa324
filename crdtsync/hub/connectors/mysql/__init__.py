"""MySQL 8 and MariaDB 10.5 or later: snapshots and the binary log in, upserts and history tables out.

| modules                                            | job                                                        |
|----------------------------------------------------|------------------------------------------------------------|
| `settings`, `sessions`, `database`                 | the keys of the hub file; connections and transactions     |
| `reader`, `queries`, `batches`, `freshness`        | ask the catalogue, in few requests and only when needed    |
| `tables`, `defaults`, `schema`                     | what the server says about a table                         |
| `catalogue`, `fitting`, `ids`                      | describe and create tables, in shared terms; local ids     |
| `sequences`                                        | reads and sets MariaDB's sequences, for ranges             |
| `details`, `rules`, `alterations`                  | read and add the rules of a copy of another kind           |
| `migrations`, `altering`, `references`             | trace renames in the log; rename, widen and loosen a copy  |
| `exact/`                                           | exact copies of a schema                                   |
| `values`, `charsets`, `keys`, `rows`               | values in SQL, rows as events, and their versions          |
| `results`, `literals`                              | read a result's rows in bulk; spell a column's values      |
| `gtids`, `transactions`, `position`, `horizon`     | places in the log                                          |
| `binlog`, `table_maps`, `row_events`, `statements` | the replica's connection, and its events                   |
| `idle_statements`                                  | the logged statements that have changed nothing            |
| `cells`, `decimals`, `binary_json`                 | values in the log                                          |
| `declared_types`                                   | remembers the types that the log does not show             |
| `decoder`, `layouts`, `completion`                 | turn that into the hub's events, or into gaps              |
| `cascades`, `referrers`                            | work out what foreign keys do, which is not logged         |
| `lineage`                                          | tells a restart from a purged log, a failover or a restore |
| `watch`, `replication`                             | the tables that are followed; the stream                   |
| `snapshot`, `paging`, `whole_rows`                 | scans and checksums; saves whole rows, and puts them back  |
| `writer`, `renames`, `history`, `refusals`         | writes                                                     |
| `updates`, `inserter`                              | update rows in sets; insert rows that the server numbers   |
| `at_once/`                                         | writes an ordinary delivery in one request                 |
| `locks`                                            | locks a delivery's rows, and gives way                     |
| `multisets`                                        | writes to a table without a key                            |
| `row_numbers`                                      | the invisible key of such a table, where one is required   |
| `switching`                                        | puts a new copy of a table in its place                    |
| `marks`                                            | tells the stream which writes are the hub's                |
| `user_triggers`, `guards`, `replacement`           | read the application's triggers, and guard them            |
| `services`                                         | where hosted services have the server's settings           |
| `identity`                                         | who the database is, its epochs, and the hub's own mark    |
| `fence`                                            | keeps out a node that has lost its role                    |
| `delivery_numbers`                                 | commits and fences the numbers of deliveries               |
| `removal`                                          | finds and undoes what the hub has put into the database    |
| `capacity`, `replicas`                             | limits on connections; a replica that has stopped          |
| `requirements`, `checks`                           | what the hub needs, and `crdtsync hub check`               |
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import closing, contextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from crdtsync.hub.capabilities import (
    CanDescribe,
    CanFence,
    CanIdentify,
    CanRemove,
    CanScan,
    CanStream,
    CanTransact,
    CanWrite,
)
from crdtsync.hub.connector import Page, Problem, Range, Result, Unavailable, Write
from crdtsync.hub.connectors.mysql import (
    capacity,
    horizon,
    identity,
    lineage,
    locks,
    marks,
    planning,
    removal,
    replicas,
)
from crdtsync.hub.connectors.mysql.at_once.drawing import draw_ahead
from crdtsync.hub.connectors.mysql.at_once.requests import SingleRequests
from crdtsync.hub.connectors.mysql.catalogue import MySQLCatalogue
from crdtsync.hub.connectors.mysql.checks import Checker
from crdtsync.hub.connectors.mysql.database import Database, unavailable_on_error
from crdtsync.hub.connectors.mysql.delivery_numbers import MySQLNumbers
from crdtsync.hub.connectors.mysql.freshness import Freshness
from crdtsync.hub.connectors.mysql.history import HistoryWriter
from crdtsync.hub.connectors.mysql.ids import MySQLNumbering
from crdtsync.hub.connectors.mysql.inserter import Inserter
from crdtsync.hub.connectors.mysql.lock_holders import lock_holders
from crdtsync.hub.connectors.mysql.marks import Marks
from crdtsync.hub.connectors.mysql.multisets import MultisetWriter
from crdtsync.hub.connectors.mysql.paging import Pager
from crdtsync.hub.connectors.mysql.position import Position
from crdtsync.hub.connectors.mysql.queries import REFERRERS
from crdtsync.hub.connectors.mysql.renames import Renamer
from crdtsync.hub.connectors.mysql.replication import Replication
from crdtsync.hub.connectors.mysql.requirements import engine_obstacle
from crdtsync.hub.connectors.mysql.rows import Source
from crdtsync.hub.connectors.mysql.schema import Schema
from crdtsync.hub.connectors.mysql.settings import Settings
from crdtsync.hub.connectors.mysql.snapshot import Snapshot
from crdtsync.hub.connectors.mysql.user_triggers import MySQLTriggers
from crdtsync.hub.connectors.mysql.whole_rows import MySQLRows
from crdtsync.hub.connectors.mysql.writer import Writer
from crdtsync.hub.connectors.sql.connector import SqlServer
from crdtsync.hub.connectors.sql.drawing_ahead import Answers, Demand
from crdtsync.hub.connectors.sql.fences import Fence
from crdtsync.hub.connectors.sql.mirrors import Link
from crdtsync.hub.connectors.sql.own_tables import needed_tables
from crdtsync.hub.connectors.sql.row_owners import RowOwners
from crdtsync.hub.kit.delivery_numbers import DeliveryNumbers
from crdtsync.hub.kit.hub_objects import HubObject, Use
from crdtsync.hub.kit.identities import Identity, Mark
from crdtsync.hub.kit.prospects import Change, Prospect
from crdtsync.hub.kit.row_locks import Holders, RowLocks
from crdtsync.hub.kit.single_requests import SingleRequest
from crdtsync.hub.kit.triggers import KEPT_COLUMNS
from crdtsync.hub.spec import Flow, System

AnyWriter = TypeVar("AnyWriter", bound=Writer)


class MySQL(SqlServer, CanStream, CanScan, CanWrite, CanIdentify, CanTransact, CanDescribe, CanFence, CanRemove):
    Settings = Settings
    ends_deadlocks_at_once = True

    def __init__(self, system: System, flows: Sequence[Flow], folder: Path) -> None:
        super().__init__(system, flows, folder)
        self._db = Database(self.settings, folder, Fence(system.name, flows, lambda: self.term))
        self._mark = self.settings.mark or system.name
        # The hub sets these two attributes later.
        self._schema = Schema(self._db, flows, lambda flow: self.keeps_json_null(flow), lambda: self.stored_notes)
        # For the tables without transactions, which MySQL does not let a transaction write to.
        self._apart = Schema(self._db.another(), flows, lambda flow: self.keeps_json_null(flow))
        self._marks, self._epochs = Marks(self._schema, self._mark), identity.Epochs(self._schema)
        self._numbers = MySQLNumbers(self._db)
        self._requests = SingleRequests(self._schema, self._marks, partial(self._new_writer, self._schema))
        self._recognised: tuple[str, int | None] = "", None  # a server and its offset, for writes
        self._replica = replicas.ReplicaWatch(self._db)
        self._freshness = Freshness()  # of `mirror_obstacle`
        self._pagers: dict[str, Pager] = {}  # by resource

    def check(self) -> list[Problem]:
        with unavailable_on_error(), self._schema.reader.one_look():
            return [*capacity.problems(self._db), *replicas.problems(self._db), *Checker(self._schema).problems()]

    def pulse(self) -> object:
        if self._read_tables >= {flow.resource for flow in self.flows}:
            return super().pulse()
        with unavailable_on_error():
            return super().pulse(), self._db.query("SHOW GLOBAL STATUS LIKE 'Com_truncate'")

    def server_time(self) -> float:
        with unavailable_on_error():
            return float(self._db.one("SELECT @@timestamp"))

    def standstill(self) -> str:
        with unavailable_on_error():
            return self._replica.standstill(self.stored_notes)

    def check_mark(self) -> list[Problem]:
        with unavailable_on_error():
            return list(Checker(self._schema).mark_problems()) if self._takes_marks() else []

    def check_fence(self) -> list[Problem]:
        with unavailable_on_error():
            return list(Checker(self._schema).fence_problems()) if self._db.fence.is_target else []

    def catalogue(self) -> MySQLCatalogue:
        return MySQLCatalogue(self._schema, self.stream_position)

    def triggers(self) -> MySQLTriggers:
        return MySQLTriggers(self._schema)

    def whole_rows(self) -> MySQLRows:
        return MySQLRows(self._schema)

    def numbering(self) -> MySQLNumbering:
        return MySQLNumbering(self._schema, self._offset_for, self._inserter)

    def stream(self, position: Any) -> Iterator[Page]:
        with (
            unavailable_on_error(),
            closing(Replication(self._schema, self._mark, position, self.catalogue)) as replication,
        ):
            yield from self._counted(replication.follow(), lambda _: None)  # `follow` has waited for the commits

    def scan(self, flow: Flow, position: Any) -> Iterator[Page]:
        with unavailable_on_error():
            reader, name = self._schema.reader, self._schema.tables.name_of(flow.resource)
            with self._schema.tables.look_at_one():
                reader.expect_status(name)
                if is_read := self._is_read(flow):
                    horizon.expect_visible(reader)
                snapshot, total = self._snapshot(flow), reader.status(name).estimated_rows or None
                visible = horizon.visible_in_look(reader) if is_read else None
            yield from self._scanned(flow, partial(snapshot.scan, total=total, visible=visible), position)

    def read_range(self, flow: Flow, after: Any, until: Any, known: str) -> Range:
        with unavailable_on_error():
            return self._snapshot(flow).read_range(after, until, known)

    def delivery_numbers(self) -> DeliveryNumbers:
        return self._numbers

    def identity(self) -> Identity:
        with unavailable_on_error():
            return identity.identify(self._schema, self.system.name, self.flows, self.stream_position())

    def leave_mark(self, mark: Mark) -> bool:
        further = [marks.TABLE] if marks.are_needed(self.flows) else []
        self.stored_inventory.note(*needed_tables(self.system.name, self.flows, self.term, *further))
        with unavailable_on_error():
            return self._takes_marks() and identity.leave_mark(self._db, mark)

    def _takes_marks(self) -> bool:
        """A transaction of a replica's own can stop its replication, or that of the others after a failover.

        An administrator could write one despite `read_only`.
        """
        is_only_read = not self._db.fence.is_target
        return not ((is_only_read and self._replica.is_replica(self.stored_notes)) or replicas.is_read_only(self._db))

    def planned_changes(self, prospect: Prospect) -> list[Change]:
        with unavailable_on_error():
            return list(planning.changes(self._schema, self.system.name, prospect))

    def hub_objects(self, use: Use) -> list[HubObject]:
        with unavailable_on_error():
            return list(removal.objects(self._schema, self.system.name, use))

    def remove_hub_object(self, found: HubObject) -> None:
        with unavailable_on_error():
            removal.remove(self._schema, found)

    def data_epoch(self, flow: Flow) -> str:
        with unavailable_on_error():
            return self._epochs.of(flow.resource)

    def write(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        kind = Renamer if writes and writes[0].previous is not None else MultisetWriter if flow.is_keyless else Writer
        with (
            self._noting(flow, writes, in_transaction=self._db.in_transaction),
            self._writer(HistoryWriter if flow.options.mode == "history" else kind, flow) as writer,
        ):
            return writer.write(writes)

    def draw_ahead(self, queries: Sequence[str], demands: Sequence[Demand]) -> Answers | None:
        with unavailable_on_error():
            return draw_ahead(self._db, self._requests.known, queries, demands)

    def write_at_once(self, request: SingleRequest) -> list[list[Result]] | None:
        """A subclass that has its own `write` has to see every write."""
        with unavailable_on_error():
            return self._requests.write(request, self._numbers.sender) if type(self).write is MySQL.write else None

    @contextmanager
    def transaction(self) -> Iterator[None]:
        with unavailable_on_error():
            self._marks.prepare()
            with (
                self._db.transaction(self._numbers.commit),
                self._checking_references(is_wanted=self._checks_references),
            ):
                yield

    @contextmanager
    def deferring(self) -> Iterator[None]:
        """The server checks each row at once, or not at all.  So cascades are off within it too."""
        with (
            unavailable_on_error(),
            self._db.transaction(),
            self._checking_references(is_wanted=self._has_foreign_keys),
            self._db.unchecked(),
        ):
            yield

    def _use_foreign_keys(self, *, are_on: bool) -> None:
        self._db.has_foreign_keys = are_on

    def _mirror_version(self) -> object:
        with unavailable_on_error(), (reader := self._schema.reader).one_look():
            if not self._freshness.holds(reader):
                self._freshness = self._freshness.renewed(reader)
        return self._freshness

    def _own_obstacle(self, flows: Sequence[Flow]) -> str:
        with unavailable_on_error(), self._schema.reader.one_look():
            for table in filter(None, (self._schema.tables.get(flow.resource) for flow in flows)):
                if not table.has_transactions:
                    fix = f"ALTER TABLE {table.sql} ENGINE=InnoDB;"
                    return f"The table {table.label} has the engine {table.engine}, which cannot roll back. Run: {fix}"
        return ""

    def _links(self, resources: Collection[str]) -> list[Link]:
        tables = self._schema.tables
        with unavailable_on_error():
            names = {tables.name_of(resource): resource for resource in resources}
            pairs = [map(tables.folded, (row[2:], row[:2])) for row in map(tuple, self._schema.reader.rows(REFERRERS))]
            return [Link(*(names.get(name) or tables.resource_of(name) for name in pair)) for pair in pairs]

    def lock_holders(self, held: RowLocks, seconds: float) -> Holders:
        with unavailable_on_error():
            return lock_holders(self._db, held, seconds)

    def lock_rows(self, wanted: Sequence[RowLocks], *, queues: bool, insists: bool) -> None:
        with unavailable_on_error():
            locks.lock_rows(self._schema, wanted, queues=queues, insists=insists)

    def close(self) -> None:
        self._db.close()
        self._apart.db.close()
        self._recognised = "", None

    def _snapshot(self, flow: Flow) -> Snapshot:
        pager = self._pagers.setdefault(flow.resource, Pager(self._db))
        with self._schema.tables.look_at_one():
            if self._is_read(flow):
                horizon.expect_applied(self._schema.reader)
            return Snapshot(self._db, flow, self._schema.source(flow.resource), self._offset_for(flow), pager)

    @contextmanager
    def _writer(self, kind: type[AnyWriter], flow: Flow) -> Iterator[AnyWriter]:
        """Within a transaction, in which the flow's table is marked.  A table that has none is written apart."""
        with unavailable_on_error():
            writer = self._new_writer(self._schema, kind, flow)
            if not writer.table.has_transactions:
                if obstacle := engine_obstacle(writer.table, flow, numbers_rows=kind is Inserter):
                    raise Unavailable(obstacle)
                self._apart.db.process = self._db.process
                writer = self._new_writer(self._apart, kind, flow)
            if writer.db is self._apart.db:
                writer.db.fence.require_term()  # at the commit it would be too late
                self._numbers.sender.delegate()
                with self._marks.in_session(writer.db, flow.resource):
                    yield writer
                return
            with nullcontext() if self._db.in_transaction else self.transaction():
                self._marks.put(flow.resource)
                yield writer

    @contextmanager
    def _inserter(self, flow: Flow) -> Iterator[Inserter]:
        with self._writer(Inserter, flow) as inserter:
            yield inserter
            if self._references:
                keys = (dict(zip(inserter.key.names, map(str, key), strict=True)) for key in inserter.keys.values())
                self._references.note_parents(flow, [Write("", key, {}, {}) for key in keys])

    def _new_writer(self, schema: Schema, kind: type[AnyWriter], flow: Flow, source: Source | None = None) -> AnyWriter:
        writer = kind(schema, flow, self._offset_for_writes(flow), RowOwners(self, flow), source)
        writer.kept_columns = (self.stored_notes.get(KEPT_COLUMNS) or {}).get(flow.resource, ())
        return writer

    def _offset_for_writes(self, flow: Flow) -> int | None:
        """The server is asked once.  If it goes back in time while it runs, it refuses the next delivery's number."""
        if not (self._is_read(flow) and (stored := self.stream_position())):
            return self._offset_for(flow)
        position = Position.load(stored)
        if self._recognised != (position.server, position.offset):
            self._recognised = position.server, self._offset_for(flow)
        return self._recognised[1]

    def _recognised_offset(self) -> int | None:
        if not (stored := self.stream_position()):
            return 0
        position = Position.load(stored)
        if position.server != self._db.server.identity:
            return None
        done = lineage.transactions_of(position)  # the stream may be ahead of a look
        is_applied = horizon.lists_as_applied(self._schema.reader, done) or horizon.has_applied(self._db, done)
        return position.offset if is_applied else None
