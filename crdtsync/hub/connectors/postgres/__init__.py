"""PostgreSQL 14 or later: snapshots and logical replication in, upserts and history tables out.

| module        | job                                                       |
|---------------|-----------------------------------------------------------|
| `settings`    | the keys of the hub file                                  |
| `sessions`    | opens a session, and sets it up                           |
| `database`    | connections and transactions                              |
| `relations`   | what the catalog says about a table                       |
| `reader/`     | reads the catalog, for all tables at once                 |
| `fence`       | keeps out a node that has lost its role                   |
| `delivery_numbers` | commits and fences the numbers of deliveries         |
| `poolers`     | refuses a pooler that shares sessions                     |
| `identity`    | who the database is, its epochs, and the hub's mark       |
| `catalogue`   | describes and creates tables, in shared terms             |
| `schema/`     | copies a whole schema exactly, and follows migrations     |
| `values`      | PostgreSQL's text format to Python values, and JSON back  |
| `rows`        | rows to events, and their versions                        |
| `page_ends`   | ends the stream's pages between transactions              |
| `partition_moves` | joins the halves of a move between partitions         |
| `pgoutput`    | the parser of the replication protocol                    |
| `publication` | creates the publication and the slot                      |
| `subscribers` | keeps new tables from stopping the user's replication     |
| `old_rows`    | which tables have to log their old rows                   |
| `own_identities` | records the replica identities that the hub sets       |
| `taking_back` | undoes the settings that get the application refused      |
| `position`    | what the hub stores of the stream                         |
| `lineage`     | tells a restart from a failover and a restore             |
| `details`     | reads a table's rules, for a copy of another kind         |
| `rules`       | adds the rules of a model of another kind                 |
| `shapes`      | finds migrations in the catalog                           |
| `migrations`  | the identities of tables and columns                      |
| `alterations` | renames, widens and loosens the tables of a copy          |
| `watch`       | keeps tables published, and reports their gaps            |
| `completion`  | reads the values that the stream leaves out               |
| `replication` | follows the slot, and confirms what the hub has stored    |
| `paging`      | pages of rows that are bounded in bytes                   |
| `horizon`     | the version of rows that are read while the stream runs   |
| `visibility`  | finds rows that the role cannot see                       |
| `snapshot`    | scans a table, or compares a range of it by checksum      |
| `rowsets`     | the rows of a batch as a relation in SQL                  |
| `copying`     | new rows as the data of a COPY                            |
| `writer`      | upserts and history rows                                  |
| `at_once/`    | writes an ordinary delivery in one request                |
| `updates`     | adds to counters, and compares expected values            |
| `locks`       | locks a delivery's rows, and gives way                    |
| `cycles`      | writes rows that need each other in one statement         |
| `mirrors`     | what the replica role needs, and the triggers it stops    |
| `deferrable`  | checks unique constraints while foreign keys are off      |
| `multisets`   | writes to a table without a key                           |
| `switching`   | puts a new copy of a table in its place                   |
| `attachments` | gives that the old table's publications and labels        |
| `partitions`  | removes those that a model has given up                   |
| `violations`  | finds the rows of a batch that a foreign key refuses      |
| `names`       | refuses a row whose `regclass` or the like is unknown     |
| `renames`     | changes keys in place                                     |
| `ids`         | takes ids from sequences, and advances them               |
| `sequences`   | reads and sets the positions of sequences, for ranges     |
| `whole_rows`  | reads whole rows with their cascades, and puts them back  |
| `guards`      | keeps a trigger from running for the hub                  |
| `user_triggers` | reads the application's triggers, and guards them       |
| `removal`     | finds and undoes what the hub has put into the database   |
| `checks`      | `crdtsync hub check`                                      |
| `capacity`    | its findings about standbys and limits on connections     |
| `advice`      | words its advice for the role and for managed services    |
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import psycopg2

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
from crdtsync.hub.connector import BrokenReference, Event, Page, Problem, Range, Result, TransactionRefused, Write
from crdtsync.hub.connectors.acknowledgements import Acknowledgements
from crdtsync.hub.connectors.postgres import (
    capacity,
    checks,
    fence,
    identity,
    locks,
    mirrors,
    planning,
    removal,
    user_triggers,
)
from crdtsync.hub.connectors.postgres.at_once.drawing import draw_ahead
from crdtsync.hub.connectors.postgres.at_once.requests import SingleRequests
from crdtsync.hub.connectors.postgres.catalogue import PostgresCatalogue
from crdtsync.hub.connectors.postgres.completion import await_visibility
from crdtsync.hub.connectors.postgres.cycles import HeldRows
from crdtsync.hub.connectors.postgres.database import Database, Transaction, refusal, unavailable_on_error
from crdtsync.hub.connectors.postgres.ids import PostgresNumbering
from crdtsync.hub.connectors.postgres.lineage import is_recognised
from crdtsync.hub.connectors.postgres.lock_holders import lock_holders
from crdtsync.hub.connectors.postgres.multisets import MultisetWriter
from crdtsync.hub.connectors.postgres.position import Position, Server
from crdtsync.hub.connectors.postgres.publication import Publication
from crdtsync.hub.connectors.postgres.relations import Relation
from crdtsync.hub.connectors.postgres.renames import Renamer
from crdtsync.hub.connectors.postgres.replication import Replication
from crdtsync.hub.connectors.postgres.retention import retained_log
from crdtsync.hub.connectors.postgres.settings import Settings
from crdtsync.hub.connectors.postgres.snapshot import Snapshot
from crdtsync.hub.connectors.postgres.user_triggers import PostgresTriggers
from crdtsync.hub.connectors.postgres.whole_rows import PostgresRows
from crdtsync.hub.connectors.postgres.writer import Writer
from crdtsync.hub.connectors.sequences import WritesBesideSequences
from crdtsync.hub.connectors.sql.connector import SqlServer
from crdtsync.hub.connectors.sql.drawing_ahead import Answers, Demand
from crdtsync.hub.connectors.sql.fences import Fence
from crdtsync.hub.connectors.sql.mirrors import Link
from crdtsync.hub.connectors.sql.own_tables import needed_tables
from crdtsync.hub.connectors.sql.row_owners import RowOwners
from crdtsync.hub.connectors.sql.table_sources import columns_read_as_text, columns_with_json_null
from crdtsync.hub.connectors.sql.tables import MissingTable
from crdtsync.hub.kit.delivery_numbers import DeliveryNumbers
from crdtsync.hub.kit.gauges import Gauge
from crdtsync.hub.kit.hub_objects import HubObject, Use
from crdtsync.hub.kit.identities import Identity, Mark
from crdtsync.hub.kit.packed import first_of_new_rows
from crdtsync.hub.kit.prospects import Change, Prospect
from crdtsync.hub.kit.row_locks import Holders, RowLocks
from crdtsync.hub.kit.single_requests import SingleRequest
from crdtsync.hub.spec import Flow, System

AnyWriter = TypeVar("AnyWriter", bound=Writer)


class _NotPrepared(Exception):
    """It rolls back a transaction that has only just begun."""


class Postgres(
    SqlServer,
    WritesBesideSequences,
    CanStream,
    CanScan,
    CanWrite,
    CanIdentify,
    CanTransact,
    CanDescribe,
    CanFence,
    CanRemove,
):
    Settings = Settings

    def __init__(self, system: System, flows: Sequence[Flow], folder: Path) -> None:
        super().__init__(system, flows, folder)
        self.db = Database(self.settings, Fence(system.name, flows, lambda: self.term), folder)
        self.db.own_ids = lambda flow, column: self.own_ids(flow, column)  # the hub sets both later
        self.db.set_column = lambda flow, key, column, value: self.set_column(flow, key, column, value)
        self.db.json_nulls, self.db.as_text = self._json_nulls, partial(columns_read_as_text, flows)
        self.db.catalog.resources = list(dict.fromkeys(flow.resource for flow in flows))
        self.publication = Publication(self.db, system.name, [flow for flow in flows if flow.inbound])
        self.publication.inventory = lambda: self.stored_inventory  # the hub sets that later too
        self._epochs = identity.Epochs(self.db)
        self._passes: dict[str, Snapshot] = {}  # by flow, the last that `read_range` has begun
        self._recognised: set[Server | None] = set()  # those of the positions that hold for this connection
        self._role = mirrors.ReplicaRole(self.db, flows, lambda: self.stored_inventory, may_alter=system.guard_triggers)
        self._requests = SingleRequests(self.db, self._writer, self._role)
        self._was_refused = False  # the last transaction was, at its commit
        self._defers = True  # the open transaction does
        self._held: HeldRows | None = None  # within `deferring`
        self._seen: list[tuple[Flow, str]] = []  # by the last `check`

    @classmethod
    def takes_packed_writes(cls, flow: Flow) -> bool:
        return not flow.is_keyless and flow.options.mode != "history"

    def check(self) -> list[Problem]:
        with unavailable_on_error(), self.db.catalog.one_look():
            self._seen = checks.logged_values(self.db, self.flows)
            return [*capacity.problems(self.db), *checks.check(self.db, self.publication, self.flows)]

    def seen_by_check(self) -> list[tuple[Flow, str]]:
        return self._seen

    def check_mark(self) -> list[Problem]:
        with unavailable_on_error():
            return list(checks.mark_problems(self.db))

    def check_fence(self) -> list[Problem]:
        with unavailable_on_error(), self.db.held():
            return list(fence.problems(self.db.session, self.db.fence))

    def stream(self, position: Any) -> Iterator[Page]:
        notes = self.stored_notes
        with unavailable_on_error(), closing(Replication(self.db, self.publication, position, notes)) as replication:
            yield from self._counted(replication.follow(Acknowledgements(self.replicated_until)), self._await_commits)

    def server_time(self) -> float:
        with unavailable_on_error():
            return float(self.db.one("SELECT date_part('epoch', clock_timestamp())"))

    def retained_log(self) -> Gauge | None:
        with unavailable_on_error():
            return retained_log(self.db, self.system.name, self.publication.slot)

    def scan(self, flow: Flow, position: Any) -> Iterator[Page]:
        with unavailable_on_error():
            yield from self._scanned(flow, Snapshot(self.db, flow, self.flows, self._offset_for(flow)).scan, position)

    def read_range(self, flow: Flow, after: Any, until: Any, known: str) -> Range:
        with unavailable_on_error():
            snapshot = self._passes.get(flow.name)
            # An unchanged range in the middle of a pass skips the catalog, which the first and the last range check.
            if snapshot is not None and known and after is not None and until is not None:
                if snapshot.has_checksum(after, until, known):
                    return Range(until, known, None)
                known = ""  # it has changed, so its rows are read without a second comparison
            if after is None or snapshot is None or snapshot.table != self.db.table(flow.resource):
                snapshot = self._passes[flow.name] = Snapshot(self.db, flow, self.flows, self._offset_for(flow))
            return snapshot.read_range(after, until, known)

    def catalogue(self) -> PostgresCatalogue:
        return PostgresCatalogue(self.db, self.publication.identities, self.stored_notes)

    def triggers(self) -> PostgresTriggers:
        return PostgresTriggers(self.db)

    def whole_rows(self) -> PostgresRows:
        return PostgresRows(self.db, self.flows)

    def numbering(self) -> PostgresNumbering:
        return PostgresNumbering(self.db, self._offset_for)

    def delivery_numbers(self) -> DeliveryNumbers:
        return self.db.numbers

    def identity(self) -> Identity:
        with unavailable_on_error():
            return identity.identify(self.db, self.publication, self.flows, self.stream_position(), self.stored_notes)

    def leave_mark(self, mark: Mark) -> bool:
        self.stored_inventory.note(*needed_tables(self.system.name, self.flows, self.term))
        with unavailable_on_error():
            return identity.leave_mark(self.db, mark)

    def planned_changes(self, prospect: Prospect) -> list[Change]:
        with unavailable_on_error(), self.db.catalog.one_look():
            return list(planning.changes(self.db, self.publication, self.flows, prospect))

    def hub_objects(self, use: Use) -> list[HubObject]:
        with unavailable_on_error(), self.db.catalog.one_look():
            return list(removal.Finder(self.db, self.publication, self.stored_inventory, use).objects())

    def remove_hub_object(self, found: HubObject) -> None:
        with unavailable_on_error():
            removal.remove(self.db, self.publication, found)

    def data_epoch(self, flow: Flow) -> str:
        with unavailable_on_error():
            return self._epochs.of(flow.resource)

    def write(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        with self._noting(flow, writes, in_transaction=self.db.is_joined), unavailable_on_error():
            if not (self.db.has_foreign_keys or self.db.is_joined):
                self._role.prepare()
            is_move = bool(writes) and (first_of_new_rows(writes) or writes[0]).previous is not None
            kind = Renamer if is_move else MultisetWriter if flow.is_keyless else Writer
            writer = self._writer(kind, flow, self.db.table(flow.resource))
            results = writer.write(writes)
            return self._held.hold(writer, results) if self._held and kind is Writer else results

    def draw_ahead(self, queries: Sequence[str], demands: Sequence[Demand]) -> Answers | None:
        with unavailable_on_error():
            return draw_ahead(self.db, self._requests.known, queries, demands)

    def write_at_once(self, request: SingleRequest) -> list[list[Result]] | None:
        """A subclass that has its own `write` has to see every write."""
        with unavailable_on_error():
            return self._requests.write(request) if type(self).write is Postgres.write else None

    def _writer(self, kind: type[AnyWriter], flow: Flow, table: Relation) -> AnyWriter:
        slot = self.publication.slot if self.publication.flows else ""
        return kind(self.db, flow, table, self.flows, slot, self._offset_for(flow) or 0, RowOwners(self, flow))

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """After one that was refused, the next defers no constraint, so that its results show the rows at fault."""
        self._defers, self._was_refused = not self._was_refused, False
        with unavailable_on_error():
            try:
                with self._begun(), self.db.remembering(), self._checking_references(is_wanted=self._checks_references):
                    yield
            except psycopg2.Error as error:
                result = refusal(error)
                self._was_refused = True
                raise TransactionRefused(result.reason, curable=result.curable) from None

    def _begun(self) -> ExitStack:
        """Begin a transaction, in which the triggers run as they would with foreign keys."""
        question = "" if self.db.has_foreign_keys else user_triggers.VERSION
        while True:
            with suppress(_NotPrepared), ExitStack() as stack:
                version = stack.enter_context(self.db.joined(defers=self._defers, question=question))
                if question and version != self._role.prepared_for:
                    raise _NotPrepared
                return stack.pop_all()
            self._role.prepare()

    @contextmanager
    def deferring(self) -> Iterator[None]:
        with unavailable_on_error():
            try:
                with Transaction(self.db) as savepoint:
                    savepoint.query("SET CONSTRAINTS ALL DEFERRED")
                    held = self._held = HeldRows(self.db)
                    yield
                    held.write()
                    if not self._defers:
                        savepoint.query("SET CONSTRAINTS ALL IMMEDIATE")
            except psycopg2.Error as error:
                raise BrokenReference(refusal(error).reason) from None
            finally:
                self._held = None

    def _use_foreign_keys(self, *, are_on: bool) -> None:
        self.db.has_foreign_keys = are_on

    def _mirror_version(self) -> object:
        with unavailable_on_error():
            return self.db.query(mirrors.VERSION)

    def _own_obstacle(self, flows: Sequence[Flow]) -> str:
        with unavailable_on_error():
            return self._role.obstacle(flows) or next(filter(None, map(self._split_moves, flows)), "")

    def _split_moves(self, flow: Flow) -> str:
        """`partition_moves.py` can restore a move only in a transaction that deletes and inserts nothing else."""
        with suppress(MissingTable):
            if self._is_read(flow) and not flow.is_keyless and self.db.table(flow.resource).partitioned:
                return f"The hub reads the partitioned table {flow.resource}, so it changes keys one at a time."
        return ""

    def _links(self, resources: Collection[str]) -> list[Link]:
        with unavailable_on_error():
            return self._role.links(resources)

    def lock_holders(self, held: RowLocks, seconds: float) -> Holders:
        with unavailable_on_error():
            return lock_holders(self.db, held, seconds)

    def lock_rows(self, wanted: Sequence[RowLocks], *, queues: bool, insists: bool) -> None:
        with unavailable_on_error():
            locks.lock_rows(self.db, wanted, queues=queues, insists=insists)

    def close(self) -> None:
        self.db.close()
        self._passes, self._recognised = {}, set()

    def _await_commits(self, changes: list[Event]) -> None:
        await_visibility(self.db, {int(change.transaction) for change in changes})

    def _json_nulls(self, resource: str, columns: list[str]) -> dict[str, bool]:
        return columns_with_json_null(self.flows, resource, columns, self.keeps_json_null)

    def _recognised_offset(self) -> int | None:
        if not (stored := self.stream_position()):
            return int(self.settings.lsn_offset)
        position = Position.load(stored, self.settings.lsn_offset)
        if position.server not in self._recognised and not is_recognised(self.db, self.publication, position):
            return None
        self._recognised.add(position.server)
        return position.offset
