"""Checks foreign keys after several writes for which the database has had them off.

Each written row must have its parents, and no row may refer to a value that a write has taken away.  The parents stay
locked, as after the database's own check.  Other rows that lack their parents do not count.

A row that no flow writes may not refer to such a value even if another parent has got it, since only the foreign key's
own action would keep that row with its parent.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any

from crdtsync.hub.connector import BrokenReference, Write
from crdtsync.hub.connectors.sql.dialect import KEYS_AT_ONCE, ForeignKey, Row, SqlRows, Unreadable
from crdtsync.hub.connectors.sql.spool import Spool
from crdtsync.hub.connectors.sql.tables import Table
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.spec import Flow

# Returns the rows under the keys of some writes, like `SqlRows.find`.
Find = Callable[..., Iterable[tuple[int, Row]]]


class ReferenceChecks:
    """Checks the references of one transaction, or of a part of one.  Its methods raise BrokenReference."""

    def __init__(self, db: SqlRows[Any], find: Find, written: Collection[str] | None = None) -> None:
        """`written` are the resources of the flows that write, if any other table may refer to those."""
        self._db, self._find, self._written = db, find, written
        self._queries = Spool()  # each finds a row without its parent, and comes with the address of its table

    @contextmanager
    def noting(self, flow: Flow, writes: Sequence[Write]) -> Iterator[None]:
        """Make the writes within it."""
        with self._reading():
            table = self._db.table_of(flow.resource)
            self._note_children(flow, table, writes)
            unwritten = self._unwritten_keys(table)
            before = self._referenced(flow, table, unwritten, map(_under_former_key, writes))
        yield
        with self._reading():
            after = self._referenced(flow, table, unwritten, (each for each in writes if not each.deleted))
            for key, had, has in zip(unwritten, before, after, strict=True):
                self._expect(key, key.columns, [had[row] for row in had if row not in has], is_taken=True)
        self.note_parents(flow, [write for write in writes if not write.deleted])

    def note_parents(self, flow: Flow, written: Sequence[Write]) -> None:
        """Have it checked that the rows of these writes have their parents."""
        db = self._db
        with self._reading():
            table = db.table_of(flow.resource)
            keys = db.foreign_keys_of(table)
            for some in chunks(written if keys else (), KEYS_AT_ONCE):
                rows = [row for _, row in self._find(db, flow, table, some)]
                for key in keys:
                    self._expect(key, table.key or key.columns, _values(table, table.key or key.columns, rows))

    def _note_children(self, flow: Flow, table: Table, writes: Sequence[Write]) -> None:
        keys = self._db.foreign_keys_to(table)
        referenced = {name for key in keys for name in key.referenced}
        is_derived = any(table.columns[name].generated for name in referenced)
        taking = (
            _under_former_key(write)
            for write in (writes if keys else ())
            if write.deleted or write.previous or is_derived or not referenced.isdisjoint(write.changed)
        )
        for some in chunks(taking, KEYS_AT_ONCE):
            rows = [row for _, row in self._find(self._db, flow, table, some, locks=True)]
            for key in keys if rows else ():
                if key.hides_rows or not key.columns:
                    raise Unreadable(f"The hub cannot read all of {key.label}.")
                self._expect(key, key.columns, _values(table, key.referenced, rows))

    def _unwritten_keys(self, table: Table) -> list[ForeignKey]:
        """Return the foreign keys to a table from those that no flow writes."""
        if self._written is None:
            return []
        resources = self._db.resources()
        return [key for key in self._db.foreign_keys_to(table) if resources.get(key.child) not in self._written]

    def _referenced(
        self, flow: Flow, table: Table, keys: Sequence[ForeignKey], writes: Iterable[Write]
    ) -> list[dict[tuple[str, str], Row]]:
        """Return for each foreign key the values that the rows of these writes have, by their keys and texts."""
        found: list[dict[tuple[str, str], Row]] = [{} for _ in keys]
        for some in chunks(writes if keys else (), KEYS_AT_ONCE):
            for index, row in self._find(self._db, flow, table, some):
                for key, by_row in zip(keys, found, strict=True):
                    by_row |= {(some[index].key, repr(each)): each for each in _values(table, key.referenced, [row])}
        return found

    def _expect(self, key: ForeignKey, names: Sequence[str], values: list[Row], *, is_taken: bool = False) -> None:
        """Have it checked that the child's rows with these values have their parents, or if `is_taken` do not exist."""
        if not values:
            return
        db, child = self._db, self._db.table(key.child)
        is_orphan = "1 = 1" if is_taken else _is_orphan(child, key, db.parent_lock)
        for some in chunks(values, KEYS_AT_ONCE):
            query = f"SELECT 1 FROM {child.rows} c WHERE ({db.any_of(child, names, some)}) AND {is_orphan} LIMIT 1"
            self._queries.add((key.child, query))

    def check(self) -> None:
        with self._reading():
            for address, query in self._queries:
                if self._db.has_result(child := self._db.table(address), query):
                    raise BrokenReference(f"A row of {child.label} would refer to a row that does not exist.")

    def close(self) -> None:
        self._queries.close()

    @contextmanager
    def _reading(self) -> Iterator[None]:
        try:
            with self._db.session():
                yield
        except Unreadable as error:
            raise BrokenReference(str(error)) from None


def columns_without_parents(db: SqlRows[Any], resource: str) -> list[str]:
    """Return the columns of each foreign key that some row of a table violates.  It locks nothing."""
    with suppress(Unreadable), db.session():
        table = db.table_of(resource)
        return [
            ", ".join(key.columns)
            for key in db.foreign_keys_of(table)
            if list(db.read(table, f"SELECT 1 FROM {table.rows} c WHERE {_is_orphan(table, key)} LIMIT 1"))
        ]
    return []


def _under_former_key(write: Write) -> Write:
    return Write(write.key, write.previous or write.key_data, {}, {})


def _is_orphan(child: Table, key: ForeignKey, lock: str = "") -> str:
    ours, theirs = (list(map(child.quote, each)) for each in (key.columns, key.referenced))
    filled = " AND ".join(f"c.{name} IS NOT NULL" for name in ours)
    equal = " AND ".join(map("p.{} = c.{}".format, theirs, ours))
    return f"{filled} AND NOT EXISTS (SELECT 1 FROM {key.parent_rows} p WHERE {equal} {lock})"


def _values(table: Table, names: Sequence[str], rows: list[Row]) -> list[Row]:
    places = table.places(names)
    return [values for row in rows if None not in (values := [row[place] for place in places])]
