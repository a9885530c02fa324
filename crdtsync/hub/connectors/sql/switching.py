"""What a database offers so that a table can be copied again beside itself; see `schema/tables/recopying/`.

The *baseline* is a table with the rows that the old table would have without the edits that its source lacks.  So the
difference between the two is exactly those edits, whenever they were made.  `journal.py` lists them.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, NamedTuple, Protocol, runtime_checkable

from crdtsync.hub.connector import Notes, Write
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.sql.dialect import SqlRows
from crdtsync.hub.connectors.sql.multisets import Multiset
from crdtsync.hub.connectors.sql.tables import Table
from crdtsync.hub.kit.catalogue import Catalogue, ObjectId, SchemaObject, SchemaRefused, TableDefinition
from crdtsync.hub.spec import Flow

REPLACED = "crdtsync_replaced_"  # begins the name of an old table from the switch until it is dropped
GAIN, HAD, DONE = "crdtsync_gain", "crdtsync_had", "crdtsync_done"  # the columns that a journal adds to a row
ENTRIES = {"insert": {"NEW": 1}, "update": {"OLD": -1, "NEW": 1}, "delete": {"OLD": -1}}  # the gains, by statement
INDEXED_MAX = 16  # columns


class Reference(NamedTuple):
    """It describes a foreign key to another table's generated id, which the old table has lost."""

    column: str
    parent: str
    first_parent: str  # its name before any rename
    id: str  # the parent's column
    on_delete: str


class Replayed(NamedTuple):
    """It names the objects of a replay, and says how the rows of its tables correspond."""

    baseline: str
    journal: str
    index_name: str
    old: str
    new: str
    key: Sequence[str]  # of the old table; empty if it has none
    names: Mapping[str, str]  # the new table's columns, by those of the old one whose values they take
    references: Sequence[Reference]
    parent_notes: str  # the table of `Switch.watch_parents`


@dataclass
class Exchange:
    """The table `old` gets the name `replaced`, and `new` the name `final`.  All four are resources."""

    old: str
    replaced: str
    new: str
    final: str
    statement: str  # that has created the model, if the new table is an exact copy
    model: Mapping[ObjectId, SchemaObject]  # likewise, the objects of the model's schema
    added: Sequence[SchemaObject]  # a person's objects on the old table, which the new one may get before the lock
    ahead: Callable[[], None]  # may run before the lock, so that less is left for `before`
    before: Callable[[], None]  # runs when nobody can write to the old table any more
    after: Callable[[Sequence[SchemaObject]], None]  # runs when the tables have their names, with the rest of `added`


class Switch(ABC):
    """Each method may raise SchemaRefused and Unavailable."""

    is_transactional = True  # an exchange takes effect together with what it calls, or not at all
    entry_id: str  # the column that tells the entries of a journal apart
    baseline_key = ""  # declares a primary key in CREATE TABLE ... AS, where a server may require one
    object_class: type[SchemaObject] = SchemaObject  # decodes the stored objects of an exchange that was cut short

    def __init__(self, catalogue: Catalogue, rows: Callable[[], SqlRows[Any]]) -> None:
        self._catalogue, self.rows = catalogue, rows

    @abstractmethod
    def create_beside(self, old: str, new: str, objects: Sequence[SchemaObject]) -> None:
        """Create a model's table, which is the first of its `objects`, as `new`, without foreign keys and triggers."""

    def create_closest(self, table: TableDefinition) -> None:
        """Create a new table that is no exact copy."""
        self._catalogue.create_tables([replace(table, foreign_keys=())])

    @abstractmethod
    def exchange(self, tables: Exchange) -> None:
        """Give the new table the old one's place.  No foreign key may refer to either."""

    @abstractmethod
    def digest_of(self, db: SqlRows[Any], table: Table, columns: Sequence[str]) -> str:
        """Return the SQL of a short text that changes with any value of these columns."""

    @abstractmethod
    def _run(self, *statements: str) -> None:
        """Run statements that change the schema."""

    @abstractmethod
    def _in_sql(self, resource: str) -> str: ...

    def carried(self, db: SqlRows[Any], value: Any, old: tuple[Table, str], new: tuple[Table, str]) -> str:
        """Return the SQL that gives a column of the new table a value which was read from one of the old."""
        return db.literal(*new, value)

    def _written(self, db: SqlRows[Any], table: Table, name: str, value: Any) -> str:
        return db.written_literal(table, name, value)

    def _key_values(self, table: Any, key: dict[str, str]) -> dict[str, Any]:
        return key

    # -- the journal

    def create_journal(self, name: str, old: Table, columns: Sequence[str]) -> None:
        """Leave it without pending entries."""
        table, selected = self._in_sql(name), f"0 AS {GAIN}, 0 AS {HAD}, 0 AS {DONE}, {old.quoted(columns)}"
        self._run(f"DROP TABLE IF EXISTS {table}", f"CREATE TABLE {table} AS SELECT {selected} FROM {old.rows} LIMIT 0")

    @abstractmethod
    def create_triggers(self, journal: str, old: Any, columns: Sequence[str]) -> None:
        """Have each write to the old table add its entries to the journal, whatever the writer's rights."""

    @abstractmethod
    def drop_triggers(self, journal: str) -> None:
        """Drop those that exist."""

    # -- the parents of the old table's rows

    def has_parent(self, reference: Reference) -> bool:
        """Return False if a later migration has taken the parent's table or its id away."""
        table = self._catalogue.table(reference.parent)
        return table is not None and table.column(reference.id) is not None

    def watch_parents(self, flow: Flow, notes: str, references: Sequence[Reference]) -> None:  # noqa: B027
        """Begin to note what `means_former_parent` needs.  Only a database that reuses ids has anything to do."""

    def unwatch_parents(self, system: str, notes: str) -> None:  # noqa: B027
        """Drop what `watch_parents` has created, if it exists."""

    def means_former_parent(
        self, db: SqlRows[Any], flow: Flow, tables: Replayed, reference: Reference, row: Mapping[str, Any]
    ) -> bool:
        """Return whether a row of the old table refers to a deleted row whose id another row has got."""
        return False

    # -- the index with which a replay finds rows in the new table

    def index_terms(self, db: SqlRows[Any], table: Any, columns: Sequence[str], *, are_key: bool) -> dict[str, str]:
        """Return the parts of an index, by column, for as many of these as it can have without refusing any row."""
        return {name: table.quote(name) for name in columns[:INDEXED_MAX]}

    @abstractmethod
    def index_condition(self, db: SqlRows[Any], table: Any, name: str, value: Any) -> str:
        """Return a condition on a part of an index that is for no key.  All rows with exactly this value meet it."""

    def create_index(self, name: str, table: str, terms: Sequence[str]) -> None:
        with suppress(SchemaRefused):  # it may exist, and it only saves time
            self._run(f"CREATE INDEX {name.rpartition('.')[2]} ON {self._in_sql(table)} ({', '.join(terms)})")

    def drop_index(self, name: str, table: str) -> None:
        self._run(f"DROP INDEX IF EXISTS {self._in_sql(name)}")

    # -- the baseline

    def like(self, old: Table, name: str) -> Table:
        """Describe a baseline or a journal by the old table, whose declared types it may not have."""
        return replace(old, sql=self._in_sql(name), rows=self._in_sql(name))

    def take_baseline(self, flow: Flow, name: str) -> None:
        """Copy the present rows of a flow's table.  The columns are named, since `*` leaves out invisible ones."""
        with (db := self.rows()).session():
            old = db.table_of(flow.resource)
        table, rows = self._in_sql(name), f"SELECT {old.quoted(old.columns)} FROM {self._in_sql(flow.resource)}"
        self._run(f"DROP TABLE IF EXISTS {table}", f"CREATE TABLE {table} {self.baseline_key} AS {rows}")
        if key := old.quoted(sql.key_columns(flow)):
            with suppress(SchemaRefused):  # it only saves time
                self._run(f"CREATE INDEX {name.rpartition('.')[2]}_key ON {table} ({key})")

    def write_baseline(self, flow: Flow, name: str, writes: Sequence[Write]) -> None:
        """Apply writes of the flow, with the database's own ids, to the baseline.  Raises Refused."""
        with (db := self.rows()).attempt(flow):
            table = self.like(db.table_of(flow.resource), name)

            def insert(rows: Iterable[tuple[int, dict[str, Any]]]) -> None:
                db.run([insertion(db, table, self._literals(db, table, row)) for _, row in rows])

            if flow.is_keyless:
                Multiset(db, flow, Notes(), table).write(dict(enumerate(writes)), insert)
                return
            keys, found = sql.key_columns(flow), dict(db.find(flow, table, writes))
            for index, row in found.items():
                where = db.any_of(table, keys, [[row[place] for place in table.places(keys)]])
                if writes[index].deleted:
                    db.run([f"DELETE FROM {table.rows} WHERE {where}"])
                elif values := self._literals(db, table, writes[index].changed):
                    db.run([updating(table, values, where)])
            missing = ((at, each) for at, each in enumerate(writes) if not (at in found or each.deleted))
            insert((at, each.data | self._key_values(table, each.key_data)) for at, each in missing)

    def _literals(self, db: SqlRows[Any], table: Table, row: Mapping[str, Any]) -> dict[str, str]:
        names = (name for name, column in table.columns.items() if name in row and not column.generated)
        return {name: self._written(db, table, name, row[name]) for name in names}


def journaling(journal: str, old: Table, columns: Sequence[str], event: str) -> str:
    """Return the statement with which the trigger for one of `ENTRIES` writes to a `journal`, which is in SQL."""
    rows = (
        f"({gain}, 0, {', '.join(f'{version}.{old.quote(name)}' for name in columns)})"
        for version, gain in ENTRIES[event].items()
    )
    return f"INSERT INTO {journal} ({GAIN}, {DONE}, {old.quoted(columns)}) VALUES {', '.join(rows)}"


def insertion(db: SqlRows[Any], table: Table, values: Mapping[str, str]) -> str:
    return f"INSERT INTO {table.sql} ({table.quoted(values)}) {db.insert_option} VALUES ({', '.join(values.values())})"


def updating(table: Table, values: Mapping[str, str], where: str) -> str:
    assignments = ", ".join(f"{table.quote(name)} = {value}" for name, value in values.items())
    return f"UPDATE {table.rows} SET {assignments} WHERE {where}"


@runtime_checkable
class CanSwitch(Protocol):
    """The catalogue of a database has this, and that of a lake has not."""

    def switch(self) -> Switch: ...
