"""Repeats in a new table what an application has done to the old one since its baseline; see `switching.py`.

The statements carry no mark, so the hub reads them as the application's edits, and delivers them.  An edit is left out
if its row cannot be told from others, if the source has changed the same value, or if the new table refuses it.  A
counter gets the difference.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import partial
from typing import Any, NamedTuple

from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.sql.candidates import Candidates, Values
from crdtsync.hub.connectors.sql.dialect import Unreadable
from crdtsync.hub.connectors.sql.refusals import Refused
from crdtsync.hub.connectors.sql.switching import Switch, insertion, updating
from crdtsync.hub.connectors.sql.tables import Table
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.spec import Flow

DIFFERENCES_MAX = 20_000  # rows in only one of the two tables.  The application waits while they are repeated

Edit = Callable[[], bool]  # returns whether the new table has it now


class Replayed(NamedTuple):
    """It names the tables of a replay, and says how their rows correspond."""

    baseline: str
    old: str
    new: str
    key: Sequence[str]  # of the old table; empty if it has none
    names: Mapping[str, str]  # the new table's columns, by those of the old one whose values they take


class _Overtaken(Exception):
    """The application has changed a row again between two queries."""


class Replay:
    def __init__(self, switch: Switch, flow: Flow, tables: Replayed) -> None:
        self._switch, self._flow, self._key, self._db = switch, flow, tables.key, switch.rows()
        with self._db.session():
            self._old, self._new = self._db.table_of(tables.old), self._db.table_of(tables.new)
            earlier = self._db.table_of(tables.baseline).columns
        self._baseline = switch.baseline_of(self._old, tables.baseline)
        stored = [name for name, column in self._old.columns.items() if name in earlier and not column.generated]
        writable = {name for name, column in self._new.columns.items() if not column.generated}
        self._names = {name: tables.names[name] for name in stored if tables.names.get(name) in writable}
        self._compared = [name for name in stored if name in self._names or name in self._key]
        self._counters = {flow.column_for(name) for name, field in flow.fields.items() if field.merge == "sum"}
        self._has_key = bool(self._key) and self._names.keys() >= set(self._key)
        alike = {old: new for old, new in self._names.items() if self._old.columns[old] == self._new.columns[new]}
        self._candidates = Candidates(switch, self._db, self._new, {} if self._has_key else alike)

    def run(self) -> int:
        """Return how many edits it has left out.  Raises Unavailable."""
        if not self._names:  # the two tables have nothing in common
            return 0
        with suppress(_Overtaken), self._db.attempt(self._flow):
            digest = self._switch.digest_of(self._db, self._old, self._compared)
            differing = self._differing(digest)
            if not 0 < len(differing) <= DIFFERENCES_MAX:
                return len(differing)
            rows = self._both_versions(digest, differing)
            self._candidates.find([*rows[0], *rows[1]])
            edits = self._edits_by_key(*rows) if self._key else self._edits_by_values(*rows)
            outcomes = [(edit, self._try(edit)) for edit in edits]
            # A later edit may have freed a unique value.
            return sum(not (self._try(edit) if is_done is None else is_done) for edit, is_done in outcomes)
        return 0  # the old table was not locked, so another replay follows

    def _try(self, edit: Edit) -> bool | None:
        """Return None if the database refuses it.  Nothing has changed then."""
        try:
            with self._db.attempt(self._flow):
                return edit()
        except (Refused, Unreadable, ArithmeticError):
            return None

    # -- finding the edits

    def _differing(self, digest: str) -> dict[str, int]:
        """Return how many more rows of each digest the old table has than its baseline."""
        both = f"SELECT {digest} AS d, 1 AS n FROM {self._old.rows} UNION ALL SELECT {digest}, -1 FROM "
        query = f"SELECT d, sum(n) FROM ({both}{self._baseline.rows}) t GROUP BY d HAVING sum(n) != 0"
        found = self._db.read(self._old, f"{query} LIMIT {DIFFERENCES_MAX + 1}")
        return {_text(name): int(surplus) for name, surplus in found}

    def _both_versions(self, digest: str, differing: dict[str, int]) -> tuple[list[Values], list[Values]]:
        """Return the differing rows of the baseline and of the old table."""
        where, table = f"{digest} IN ({', '.join(map(sql.literal, differing))})", self._old
        earlier, had = self._rows(self._baseline, digest, where)
        if not self._switch.is_transactional:  # the switch may yet fail, and the next attempt goes on from here
            table = self._baseline
            copying = f"INSERT INTO {table.rows} SELECT * FROM {self._old.rows} WHERE {where}"
            self._db.run([f"DELETE FROM {table.rows} WHERE {where}", copying])
        later, has = self._rows(table, digest, where)
        if table is self._baseline and any(has[name] - had[name] != surplus for name, surplus in differing.items()):
            raise _Overtaken  # or the row would pass for a deleted one
        return earlier, later

    def _rows(self, table: Table, digest: str, where: str) -> tuple[list[Values], Counter[str]]:
        """Return them with the number that has each digest."""
        query = f"SELECT {digest}, {self._db.selections(table, self._compared)} FROM {table.rows} WHERE {where}"
        found = list(self._db.read(table, query))
        rows = [dict(zip(self._compared, row[1:], strict=True)) for row in found]
        return rows, Counter(_text(row[0]) for row in found)

    def _edits_by_key(self, earlier: list[Values], later: list[Values]) -> Iterator[Edit]:
        before, after = ({repr(list(map(row.get, self._key))): row for row in rows} for rows in (earlier, later))
        yield from (partial(self._delete, row) for key, row in before.items() if key not in after)
        yield from (partial(self._update, row, after[key]) for key, row in before.items() if key in after)
        yield from (partial(self._add_copies, row, 0, 1) for key, row in after.items() if key not in before)

    def _edits_by_values(self, earlier: list[Values], later: list[Values]) -> Iterator[Edit]:
        before, after = grouped(earlier, repr), grouped(later, repr)
        for name, (row, *_) in (before | after).items():
            had, has = len(before.get(name, ())), len(after.get(name, ()))
            yield partial(self._remove_copies if has < had else self._add_copies, row, had, has)

    # -- repeating them

    def _delete(self, row: Values) -> bool:
        if where := self._only_row(row):
            self._db.run([f"DELETE FROM {self._new.rows} WHERE {where}"])
        return bool(where) or (self._has_key and not self._count(self._with_key(row)))

    def _update(self, before: Values, after: Values) -> bool:
        if not (where := self._only_row(before)):
            return False
        changed = [name for name in self._names if before[name] != after[name]]
        values: dict[str, str] = {}
        for name in changed:
            if (new := self._names[name]) in self._counters:
                values[new] = self._increased(new, _number(after[name]) - _number(before[name]), where)
            elif self._count(f"{where} AND ({self._having(before, [name])} OR {self._having(after, [name])})"):
                values |= self._literals(after, [name])
        if values:
            self._db.run([updating(self._new, values, where)])
        return len(values) == len(changed)

    def _increased(self, column: str, amount: Decimal, where: str) -> str:
        """Return the SQL of a counter's new value.  SQLite would add decimals as floats."""
        if not self._switch.is_transactional:  # the new table is not locked, so another write may come in between
            return f"COALESCE({self._new.quote(column)}, 0) + ({amount:f})"
        query = f"SELECT {self._new.quote(column)} FROM {self._new.rows} WHERE {where}"
        ((present,),) = self._db.read(self._new, query)
        return self._db.written_literal(self._new, column, f"{_number(present) + amount:f}")

    def _add_copies(self, row: Values, had: int, has: int) -> bool:
        """The source may have got the row just before its migration, although the hub has had no answer."""
        is_known_by_values = self._has_key or not self._key
        lacking = has - max(had, self._count(self._equal_to(row)) if is_known_by_values else 0)
        given = [old for old, new in self._names.items() if row[old] is not None or self._new.columns[new].nullable]
        self._db.run([insertion(self._db, self._new, self._literals(row, given or self._names))] * lacking)
        return True

    def _remove_copies(self, row: Values, had: int, has: int) -> bool:
        db, table, where = self._db, self._new, self._equal_to(row)
        present = self._count(where)
        surplus = max(min(had, present) - has, 0)
        if table.key:
            keys = db.read(table, f"SELECT {db.selections(table, table.key)} FROM {table.rows} WHERE {where}")
            conditions = [db.any_of(table, table.key, [key]) for key in list(keys)[:surplus]]
        else:
            conditions = [db.one_row(table, where)] * surplus
        db.run([f"DELETE FROM {table.rows} WHERE {each}" for each in conditions])
        return present > 0

    def _only_row(self, row: Values) -> str:
        """Return the condition for the row in the new table, unless none or several may be meant."""
        conditions = [self._with_key(row), self._equal_to(row)] if self._has_key else [self._equal_to(row)]
        return next((each for each in conditions if self._count(each) == 1), "")

    def _count(self, where: str) -> int:
        ((count,),) = self._db.read(self._new, f"SELECT count(*) FROM {self._new.rows} WHERE {where}")
        return int(count)

    def _with_key(self, row: Values) -> str:
        values = self._literals(row, self._key)
        return " AND ".join(f"{self._new.quote(name)} = {value}" for name, value in values.items())

    def _equal_to(self, row: Values) -> str:
        narrowing = self._with_key(row) if self._has_key else self._candidates.condition_for(row)
        return f"{narrowing} AND {self._having(row, self._names)}"

    def _having(self, row: Values, names: Iterable[str]) -> str:
        return " AND ".join(
            f"{self._new.quote(name)} IS NULL" if value is None else self._db.has_value(self._new, name, value)
            for name, value in ((self._names[each], row[each]) for each in names)
        )

    def _literals(self, row: Values, names: Iterable[str]) -> dict[str, str]:
        pairs = ((name, self._names[name]) for name in names)
        return {new: self._switch.carried(self._db, row[old], (self._old, old), (self._new, new)) for old, new in pairs}


def _number(value: Any) -> Decimal:
    return Decimal(_text(value or 0))


def _text(value: Any) -> str:
    return value.decode() if isinstance(value, bytes) else str(value)
