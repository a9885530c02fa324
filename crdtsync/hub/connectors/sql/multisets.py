"""A table without a key, as a multiset: one record for each distinct row, which says how many copies the table has.

Its events have two more columns.  `ROW` names the row by its values (see `row_names`), and `COPIES` counts it.  An
update is the end of one record and the start of another.  So the rest of the hub sees only ordinary records.

A change in the log is added to the number that the hub has; see `logged_counts`.  If a scan may have seen the change
already, the table's copies are counted instead.  That may show a later change, whose own event then adds nothing.

The hub's own change is not counted, since a later edit would pass for a part of it.  Its echo has the number that was
written, which the writer notes unless it is the obvious one.  A restored hub has the notes of earlier writes, so it
counts its echoes too, and takes each later edit again; see `Reinsertions.was_counted_early`.

A two-way write leaves a row alone whose number the application has changed, since a count would then hide that change.

Only an update that keeps the row's name is written as an update; see `row_forms`.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import replace
from datetime import datetime, timedelta
from itertools import chain, groupby, pairwise
from typing import Any
from uuid import UUID

from crdtsync.hub.connector import Event, Notes, Page, Result, Write
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.numbering import ROW_EXISTS
from crdtsync.hub.connectors.sql import row_names
from crdtsync.hub.connectors.sql.dialect import KEYS_AT_ONCE, Row, SqlRows
from crdtsync.hub.connectors.sql.logged_counts import logged_counts
from crdtsync.hub.connectors.sql.refusals import Refused, Results
from crdtsync.hub.connectors.sql.row_forms import RowForms
from crdtsync.hub.connectors.sql.tables import Table
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.kit.spelling import binary_key
from crdtsync.hub.spec import COPIES, ROW, SUCCESSOR, Flow
from crdtsync.hub.store.state import SHORT_KEY_BYTES

PAGE_ROWS = 1000
PAGE_BYTES = 8 << 20
DELETED_AT_ONCE = 100  # distinct rows in one statement; SQLite limits the depth of a condition
REFERENCE_CHARACTERS = 30  # that a record's key keeps free for each local id
MIXED = (
    "The table {} has no key, and has rows that differ only in spelling: in NULL and JSON's null, or in how a document "
    "or a time is written. The hub cannot tell them apart, so it holds their changes back. Spell them alike, or give "
    "the table a primary key."
)

Data = dict[str, Any]
Key = tuple[str | None, ...]  # the row's local ids, and then its name
Insert = Callable[[list[tuple[int, Data]]], list[Row] | None]


def row_name(values: Mapping[str, Any], references: int, personal: Collection[str] = ()) -> str:
    """From a row's values by field, without the `references` local ids that its record's key begins with."""
    return row_names.name_of(values, SHORT_KEY_BYTES - REFERENCE_CHARACTERS * references, personal)


def naming_note(flow: Flow) -> str:
    """Return the note that lists the columns which name a copy's rows, by their first names.  Without it, all do."""
    return f"naming-columns/{flow.name}/{flow.first_resource}"


def _updates_in(changes: Sequence[Event], events: Sequence[list[Event]]) -> Iterator[list[Event]]:
    """Yield the events of the old and the new row of each update, given those of each change.

    SQLite, which names no transactions, logs an update as a deletion and an insert with the same time.
    """
    yield from (each for each in events if len(each) == 2)
    for place, (one, other) in enumerate(pairwise(changes)):
        if one.deleted and other.type == "insert" and not one.transaction and one.time == other.time:
            yield events[place] + events[place + 1]


class Multiset:
    """The table of one flow, for one call of the connector.  Make and use it within a session or a transaction."""

    def __init__(self, db: SqlRows[Any], flow: Flow, notes: Notes, described: Table | None = None) -> None:
        self._db, self._flow, self._notes = db, flow, notes
        self._table = table = described or db.table_of(flow.resource)
        self._references = sql.columns_in(flow.key_paths)
        noted = notes.get(naming_note(flow)) if flow.table_like else None
        self._naming = set(map(flow.column_for, noted or ()))
        self._kinds = {name: db.kind_of(table, name) for name in table.columns}
        # A computed column follows from the others, and PostgreSQL's log leaves it out.
        self._computed = {name for name, column in table.columns.items() if column.generated}
        if flow.table_like and table.generated_key and table.generated_key not in self._naming:
            self._computed.add(table.generated_key)  # the model lacks it, so it is no value of the row either
        self._mapped = {field: column for field, path in flow.map.items() for column in sql.columns_in([path])}
        self._personal = {name for name, field in flow.fields.items() if field.pii}
        self._texts = {name for name, field in flow.fields.items() if field.type == "string"}
        self._forms = RowForms(db, flow, table)
        self._found: dict[Key, Data] = {}  # a copy of each row that `rows_with` has found, since naming is costly
        self._mixed: set[Key] = set()  # those of them whose copies have several forms

    # -- names

    def named(self, row: Data, copies: int) -> Data:
        """The data of a row's event."""
        data = {name: value for name, value in row.items() if name not in self._computed}
        values = {}
        for field, column in self._mapped.items() or zip(
            map(self._flow.first_name, data) if self._flow.renamed else data, data, strict=True
        ):
            if column in data and column not in self._references and (not self._naming or column in self._naming):
                value = row_names.as_number(data[column]) if self._kinds.get(column) == "decimal" else data[column]
                values[field] = str(value) if field in self._texts and isinstance(value, timedelta) else value
        return data | {ROW: row_name(values, len(self._references), self._personal), COPIES: copies}

    def key_of(self, data: Mapping[str, Any]) -> Key:
        """Return the key in an event's data, or in a write's key."""
        return tuple(None if data.get(name) is None else str(data[name]) for name in (*self._references, ROW))

    # -- finding rows

    def rows_with(self, keys: Iterable[Key]) -> dict[Key, list[Row]]:
        """All copies of these rows.  The database finds those that the hints allow, and their names decide."""
        db, table = self._db, self._table
        found: dict[Key, list[Row]] = {key: [] for key in keys}
        select = f"SELECT {db.selections(table, table.columns)} FROM {table.rows} WHERE "
        for some in chunks(list(found), KEYS_AT_ONCE):
            found |= self._among(db.read(table, select + self._narrowing(some)), some)
        return found

    def _among(self, rows: Iterable[Row], keys: Iterable[Key]) -> dict[Key, list[Row]]:
        """Return those of the rows that have each key."""
        found: dict[Key, list[Row]] = {key: [] for key in keys}
        for row in rows:
            data = self.named(self._db.logged_data(self._table, self._flow.resource, row), 1)
            if (key := self.key_of(data)) in found:
                found[key].append(row)
                if self._forms.of(self._found.setdefault(key, data)) != self._forms.of(data):
                    self._mixed.add(key)
        return found

    def _narrowing(self, keys: Collection[Key]) -> str:
        """A condition that at least these rows meet, and for which an index can be used."""
        hinted = [self._hints(key) for key in keys]
        names = [name for name in self._table.columns if all(name in hints for hints in hinted)]
        conditions = {name: self._condition(name, sorted({hints[name] for hints in hinted})) for name in names}
        found = list(filter(None, conditions.values()))
        # In a join table, the numbers of many rows would each meet their own condition, in any combination.
        if len(numbers := [name for name in names if conditions[name] and self._kinds[name] == "integer"]) > 1:
            rows = sorted({f"({', '.join(str(int(hints[name])) for name in numbers)})" for hints in hinted})
            found.append(f"({self._table.quoted(numbers)}) IN ({self._db.rows_keyword} {', '.join(rows)})")
        return " AND ".join(found) or "1 = 1"

    def _hints(self, key: Key) -> dict[str, str]:
        """By column."""
        by_field = row_names.hints_in(key[-1] or "")
        hints = {self._mapped.get(field) or self._flow.column_for(field): text for field, text in by_field.items()}
        return hints | {name: id for name, id in zip(self._references, key, strict=False) if id is not None}

    def _condition(self, name: str, hints: list[str]) -> str:
        """Empty if the hints are not all values of the column's type."""
        column, kind = self._table.quote(name), self._kinds[name]
        try:
            if kind == "integer":
                return f"{column} IN ({', '.join(str(int(hint)) for hint in hints)})"
            if kind == "uuid":
                return f"{column} IN ({', '.join(sql.literal(str(UUID(hint))) for hint in hints)})"
            if kind in ("date", "datetime"):
                return self._db.in_seconds(self._table, name, sorted(map(datetime.fromisoformat, hints)))
        except (ValueError, TypeError, OverflowError):
            return ""
        if kind == "bytes" and all(map(binary_key, hints)):
            return f"{column} IN ({', '.join(self._db.binary_literal.format(hint[2:]) for hint in hints)})"
        if kind == "text" and all(map(row_names.is_beginning, hints)):
            by_length = groupby(sorted(hints, key=len), len)
            tests = (f"substr({column}, 1, {n}) IN ({', '.join(map(sql.literal, some))})" for n, some in by_length)
            return f"({' OR '.join(tests)})"
        return ""

    # -- reading

    def counted(self, changes: Sequence[Event], *, with_echoes: bool = False) -> list[list[Event]]:
        """For each change of the log, the events of the row before and after it.  Queries must see the changes."""
        sides = [self._sides(change) for change in changes]
        varying = {key for rows in sides for key, (data, _) in rows.items() if self._forms.may_vary(data)}
        refused = {key for key in varying if self._notes.get(self._note(key, "mixed"))}
        steps = list(zip(changes, sides, logged_counts(self._flow, changes, sides, refused), strict=True))
        looked_up = (
            key
            for change, rows, logged in steps
            for key, (_, is_gone) in rows.items()
            if (with_echoes if change.own else key not in logged)
            or (logged.get(key, 0) > 1 and key in varying)
            or (is_gone and self._forms.columns and logged.get(key, change.own and self._notes.get(self._note(key))))
        )
        counts = {key: len(rows) for key, rows in self.rows_with(looked_up).items()}

        def event(change: Event, key: Key, data: Data, is_gone: bool, logged: Mapping[Key, int]) -> Event:
            if change.own:  # the echo of an insert shows a row, even if that has gone since
                copies = (counts[key] if with_echoes else self._notes.get(self._note(key))) or int(not is_gone)
            else:
                copies = logged[key] if key in logged else counts[key]
            if is_gone and copies and counts.get(key):
                data = self._as_remaining(key, data, is_echo=bool(change.own))
            found = Event(change.resource, data | {COPIES: copies}, not copies, "", change.time, change.version)
            found.current, found.own, found.transaction = change.current, change.own, change.transaction
            found.type = "delete" if not copies else "insert" if copies == 1 and not is_gone else "update"
            if not change.own and (key in self._mixed or key in refused):
                self._judge_forms(found, key, is_mixed=key in self._mixed)
            return found

        found = [[event(change, key, *side, logged) for key, side in rows.items()] for change, rows, logged in steps]
        passing = set()  # an update that keeps the row's name takes no copy away in between
        for old, new in _updates_in(changes, found):
            if not old.own and self.key_of(old.data) == self.key_of(new.data):
                passing.add(id(old))
                new.type = "update" if new.type == "insert" else new.type
            elif old.deleted and not old.own:
                old.data[SUCCESSOR] = {name: new.data.get(name) for name in (*self._references, ROW)}
        return [[each for each in events if id(each) not in passing] for events in found]

    def _judge_forms(self, event: Event, key: Key, *, is_mixed: bool) -> None:
        """Refuse a row whose copies have several forms.  The `ref` lets its first good event end the dead letter."""
        event.ref, event.error = repr(key), MIXED.format(self._flow.resource) if is_mixed else ""
        self._notes.put(self._note(key, "mixed"), is_mixed or None)

    def _as_remaining(self, key: Key, gone: Data, *, is_echo: bool) -> Data:
        """Return a deleted row's data in the form of a copy that is left, which would otherwise get the deleted form.

        An echo leaves such values out, since the copy may show a later edit.
        """
        left = self._found[key]
        others = {name: left[name] for name in self._forms.columns if name in gone and gone[name] != left[name]}
        return {name: value for name, value in gone.items() if name not in others} if is_echo else gone | others

    def _sides(self, change: Event) -> dict[Key, tuple[Data, bool]]:
        """The rows of a change, each with whether the change has taken it away."""
        rows = [(self.named(change.data, 1), change.deleted)]
        if change.previous and change.type == "update":
            rows.insert(0, (self.named(change.previous, 1), True))
        return {self.key_of(data): (data, is_gone) for data, is_gone in rows}

    def scanned(self, pages: Iterable[Page]) -> Iterator[Page]:
        """The pages of a scan, from those of the table's rows.  They are counted in a file that SQLite removes."""
        version, total = None, None
        with closing(sqlite3.connect("", check_same_thread=False)) as file:
            file.execute("CREATE TABLE rows (key UNIQUE, data, copies, form, is_mixed)")
            add = (
                "INSERT INTO rows VALUES (?, ?, 1, ?, 0) "
                "ON CONFLICT (key) DO UPDATE SET copies = copies + 1, is_mixed = is_mixed OR form != excluded.form"
            )
            for page in pages:
                unreadable = []
                for event in page.events:
                    data, version = self.named(event.data, 1), event.version if version is None else version
                    try:
                        file.execute(add, (repr(self.key_of(data)), codec.pack(data), hash(self._forms.of(data))))
                    except (TypeError, ValueError):  # such as text that is not valid, which the hub quarantines
                        unreadable.append(replace(event, data=data))
                total = page.total or total
                yield Page(unreadable, total=total)
            events, size = [], 0
            for packed, copies, is_mixed in file.execute("SELECT data, copies, is_mixed FROM rows ORDER BY rowid"):
                data = codec.unpack(packed) | {COPIES: copies}
                events.append(Event(self._flow.resource, data, version=version, current=True))
                if is_mixed and self._flow.inbound:
                    self._judge_forms(events[-1], self.key_of(data), is_mixed=True)
                if len(events) == PAGE_ROWS or (size := size + len(packed)) >= PAGE_BYTES:
                    yield Page(events, total=total)
                    events, size = [], 0
            yield Page(events, total=total)

    # -- writing

    def write(self, writes: Mapping[int, Write], insert: Insert, *, can_undo: bool = True) -> Results:
        """Delete and insert copies until the table has as many as each write says.  Raises Refused if it `can_undo`.

        `insert` gets each new row with the index of its write.  It may return the stored rows, which saves a scan.
        """
        keys = {index: self.key_of(write.key_data) for index, write in writes.items()}
        present, results = self.rows_with(keys.values()), Results()
        surplus: dict[Key, int] = {}
        new: list[tuple[int, Data]] = []
        updates: dict[int, list[str]] = {}
        for index, write in writes.items():
            had, wanted = len(present[keys[index]]), 0 if write.deleted else write.data.get(COPIES, 1)
            if had and (write.only_new or (write.is_new and self._flow.inbound and had != wanted)):
                results[index] = Result("stale", ROW_EXISTS)
            elif had not in (wanted, (write.expected or {}).get(COPIES, had)):
                found = Event(self._flow.resource, write.data | write.key_data | {COPIES: had}, current=True)
                results[index] = Result("stale", event=found, left_alone=list(write.changed))
            elif type(wanted) is not int or wanted < 0:
                results[index] = Result("rejected", f"`{COPIES}` must be the number of equal rows. Correct the record.")
            elif had or self._flow.creates:
                if 0 < wanted < had:  # the first ones are deleted
                    present[keys[index]].sort(key=lambda row: not self._forms.lacking(row, write.data))
                if wanted and had and (statements := self._updates(write, present[keys[index]][-wanted:])):
                    updates[index] = statements
                if wanted != had or index in updates:
                    self._note_copies(keys[index], had, wanted)
                surplus |= {keys[index]: had - wanted} if had > wanted else {}
                new += [(index, self._row_of(write))] * (wanted - had) if wanted > had else []
        self._db.run(chain(self._deletions(surplus, present), *updates.values()))
        inserted = insert(new) if new else None
        if stored := [*updates, *(index for index, _ in new)]:
            for index in updates:
                del self._found[keys[index]]
            written = [keys[index] for index in stored]
            present |= self.rows_with(written) if updates or inserted is None else self._among(inserted, written)
            changed = {index: self._stored_differently() for index in stored if not present[keys[index]]}
            if changed and can_undo:
                raise Refused(self._stored_differently(), at_fault=changed)
            results |= changed
        live = (index for index, write in writes.items() if present[keys[index]] and not write.deleted)
        return {index: self._written(writes[index], keys[index]) for index in live} | results

    def first_copies(self, writes: Sequence[Write]) -> tuple[list[Data], list[str]]:
        """Return the rows of writes that each insert one, and conditions that find any copy which exists already."""
        keys = [self.key_of(write.key_data) for write in writes]
        return list(map(self._row_of, writes)), list(map(self._narrowing, chunks(keys, KEYS_AT_ONCE)))

    def have_notes(self, writes: Sequence[Write]) -> bool:
        """Return whether the hub has written several copies of any of these rows before."""
        return any(self._notes.get(self._note(self.key_of(write.key_data))) for write in writes)

    def results_of_first_copies(self, writes: Sequence[Write], stored: Iterable[Data]) -> list[Result]:
        self._found = {self.key_of(data): data for data in (self.named(row, 1) for row in stored)}
        keys = ((write, self.key_of(write.key_data)) for write in writes)
        return [self._written(write, key) if key in self._found else Result() for write, key in keys]

    def _written(self, write: Write, key: Key) -> Result:
        """A two-way flow learns from it in which form the table has the values."""
        data = self._found[key] | {COPIES: write.data.get(COPIES, 1)}
        return Result(event=Event(self._flow.resource, data, current=True, own=True))

    def _row_of(self, write: Write) -> Data:
        """A column that the record lacks, such as one that the source has dropped, must not get its default."""
        row = dict.fromkeys(() if self._mapped else self._table.columns) | write.data | write.key_data
        return {name: value for name, value in row.items() if name not in (ROW, COPIES, *self._computed)}

    def _stored_differently(self) -> Result:
        """Such a row could never be found again, and would pass for a new one in a table that the hub reads."""
        return Result(
            "rejected",
            f"The table {self._flow.resource} has no key, so its rows are known by their values, and it would store "
            "this one with other values. Give it the columns and types of its source, or give both a primary key.",
        )

    def _updates(self, write: Write, rows: list[Row]) -> list[str]:
        """Return the statements that give these copies the forms of the write's changed values."""
        db, table, statements = self._db, self._table, []
        for row in rows:
            if lacking := self._forms.lacking(row, write.changed):
                values = {name: db.written_literal(table, name, value) for name, value in lacking.items()}
                # MySQL's ON UPDATE CURRENT_TIMESTAMP would give the row another name, unless the column is assigned.
                times = (name for name, kind in self._kinds.items() if kind == "datetime")
                values |= {name: table.quote(name) for name in times if name not in self._computed}
                assignments = ", ".join(f"{table.quote(name)} = {value}" for name, value in values.items())
                condition = f"{self._narrowing([self.key_of(write.key_data)])} AND {self._exactly(row)}"
                statements.append(f"UPDATE {table.rows} SET {assignments} WHERE {condition}")
        return list(dict.fromkeys(statements))

    def _deletions(self, surplus: Mapping[Key, int], present: Mapping[Key, list[Row]]) -> Iterator[str]:
        delete = f"DELETE FROM {self._table.rows} WHERE "
        for some in chunks([key for key, count in surplus.items() if count == len(present[key])], DELETED_AT_ONCE):
            rows = dict.fromkeys(self._exactly(row) for key in some for row in present[key])
            yield f"{delete}{self._narrowing(some)} AND ({' OR '.join(rows)})"
        for key, count in surplus.items():
            for row in present[key][:count] if count < len(present[key]) else ():
                yield delete + self._db.one_row(self._table, f"{self._narrowing([key])} AND {self._exactly(row)}")

    def _exactly(self, row: Row) -> str:
        db, table = self._db, self._table
        return " AND ".join(
            f"{table.quote(name)} IS NULL" if value is None else db.has_value(table, name, value)
            for name, value in zip(table.columns, row, strict=True)
            if name not in self._computed
        )

    def _note(self, key: Key, kind: str = "copies") -> str:
        return f"{kind}/{self._flow.first_resource}/{key}"  # the table may be renamed before the echo is read

    def _note_copies(self, key: Key, had: int, wanted: int) -> None:
        """Without a note, an echo takes an insert for the only copy, and a deletion for the last."""
        self._notes.put(self._note(key), wanted if wanted and (had or wanted > 1) else None)
