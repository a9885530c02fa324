"""Takes changed records, finds the partitions of a query's result that they affect, and computes those in steps."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from hashlib import blake2b
from typing import Any

from crdtsync.errors import QueryError
from crdtsync.query.views.definition import Definition
from crdtsync.query.views.workspace import Workspace

Values = dict[str, Any]
PARTITIONS_AT_ONCE = 200
ROOTS_AT_ONCE = 2000
SCHEMA = """
    create table roots (key text primary key, part text not null) without rowid;  -- the partition of each root row
    create index roots_by_part on roots (part);
    create table results (part text, key text, primary key (part, key)) without rowid;  -- the keys that the caller has
    create table due (part text not null unique, urgent integer not null);
    create index due_in_order on due (urgent);
    create table digests (name text, key text, digest blob, primary key (name, key)) without rowid;  -- of the rows
"""
LISTED = "in (select value from json_each(?))"


@dataclass
class Step:
    """The present result for some partitions."""

    partitions: list[str]
    rows: dict[str, Values | None] = field(default_factory=dict)  # by key; None: the result no longer has it
    problems: dict[str, str] = field(default_factory=dict)  # by partition, why rows of it are left out


class View:
    """For one thread. After an exception it must be closed. Its methods raise QueryError and sqlite3.Error.

    A key is made as in the hub: several parts are escaped, and joined with `/`.
    """

    def __init__(self, definition: Definition, is_stopping: Callable[[], bool] = lambda: False) -> None:
        self.definition = definition
        self._workspace = Workspace(definition, is_stopping)
        self._execute = self._workspace.connection.execute
        self._execute_many = self._workspace.connection.executemany
        self._workspace.connection.executescript(SCHEMA)
        self._execute("begin")  # for good: a commit would only cost time
        self._is_all_due = True  # and the root's rows have yet to be placed in their partitions
        self.unseen = {(table, name) for table, names in definition.columns.items() for name in names}  # in any record

    def close(self) -> None:
        """Delete the copy."""
        self._workspace.connection.close()

    def check(self) -> None:
        """Raise QueryError for what only the compiler or SQLite finds, such as an unknown function."""
        self._workspace.rows(self.definition.rows, [])

    def has_rows(self, table: str) -> bool:
        """Return whether a table has any."""
        return not self._workspace.tables[table].empty

    # -- changes

    def apply(self, table: str, records: Mapping[str, Mapping[str, Any] | None]) -> None:
        """Take the present values of some records, or None for those that do not exist."""
        changed = self._changed(table, {key: self._used(table, values) for key, values in records.items()})
        if not changed:
            return
        keys = list(changed)
        self._mark_linked(table, keys)
        self._is_all_due |= self._workspace.write(table, changed)
        if table == self.definition.root.table and not self._is_all_due:
            self._place(keys)
        self._mark_linked(table, keys)

    def adopt(self, keys: Iterable[str]) -> None:
        """Note that the caller has rows under these keys which may not be the result's."""
        rows = [(self.partition_of(key), key) for key in keys]
        self._execute_many("insert or ignore into results values (?, ?)", rows)
        self._execute_many("insert or ignore into due values (?, 0)", [(part,) for part, _ in rows])

    def partition_of(self, key: str) -> str:
        """Return the partition of a key of the result."""
        return json.dumps(self.definition.partition_parts(key))

    def _used(self, table: str, values: Mapping[str, Any] | None) -> Values | None:
        """Return the columns that the query reads. As in any query, a name may differ in case."""
        if values is None:
            return None
        used: Values = {}
        for name in self.definition.columns[table]:
            own = name if name in values else next((each for each in values if each.lower() == name.lower()), None)
            used[name] = None if own is None else values[own]
            if own is not None and self.unseen:
                self.unseen.discard((table, name))
        return used

    def _changed(self, table: str, rows: dict[str, Values | None]) -> dict[str, Values | None]:
        query = f"select key, digest from digests where name = ? and key {LISTED}"
        before = dict(self._execute(query, [table, json.dumps(list(rows))]))
        after = {key: None if values is None else _digest(values) for key, values in rows.items()}
        changed = {key: values for key, values in rows.items() if after[key] != before.get(key)}
        kept = [(table, key, after[key]) for key in changed if after[key] is not None]
        self._execute_many("insert or replace into digests values (?, ?, ?)", kept)
        gone = [(table, key) for key in changed if after[key] is None]
        self._execute_many("delete from digests where name = ? and key = ?", gone)
        return changed

    def _mark_linked(self, table: str, keys: list[str]) -> None:
        """Make the partitions due that these rows belong to now."""
        if self._is_all_due:
            return
        if table == self.definition.root.table:
            self._mark(LISTED, [json.dumps(keys)])
        for use, statement in self.definition.reach.items():
            if use.table != table:
                continue
            if statement is None:
                self._is_all_due = True
                return
            plan, parameters = self._workspace.bound(statement, keys)
            self._mark(f"in ({plan.sql})", parameters)

    def _mark(self, among: str, parameters: Sequence[Any]) -> None:
        """A change that affects few partitions is urgent, so that it does not wait behind one that affects many."""
        parts = f"select distinct part from roots where key {among}"
        few = self._execute(f"{parts} limit {PARTITIONS_AT_ONCE + 1}", parameters).fetchall()
        if len(few) <= PARTITIONS_AT_ONCE:
            self._execute_many("insert into due values (?, 1) on conflict do update set urgent = 1", few)
        else:
            self._execute(f"insert or ignore into due select part, 0 from ({parts})", parameters)

    def _place(self, keys: list[str]) -> None:
        self._execute(f"delete from roots where key {LISTED}", [json.dumps(keys)])
        rows = (list(row.values()) for row in self._workspace.rows(self.definition.placement, keys))
        placed = [(key, json.dumps(list(map(_text, parts)))) for key, *parts in rows]
        self._execute_many("insert into roots values (?, ?)", placed)

    def _mark_all(self) -> None:
        self._execute("insert or ignore into due select part, 0 from roots")
        self._execute("delete from roots")
        listing = self._execute(f"select key from {self._workspace.tables[self.definition.root.table].name}")
        while some := listing.fetchmany(ROOTS_AT_ONCE):
            self._place([key for (key,) in some])
        self._execute("insert or ignore into due select part, 0 from roots")
        self._is_all_due = False

    # -- the result

    def has_due(self) -> bool:
        """Return whether any partition has yet to be computed."""
        return self._is_all_due or self._execute("select 1 from due limit 1").fetchone() is not None

    def step(self) -> Step | None:
        """Compute the next partitions, or return None if none is due. The caller must take over all their rows."""
        if self._is_all_due:
            self._mark_all()
        query = f"select part from due where urgent = ? order by rowid limit {PARTITIONS_AT_ONCE}"
        step = Step([part for urgent in (1, 0) for (part,) in self._execute(query, [urgent]).fetchall()])
        if not step.partitions:
            return None
        self._compute(step.partitions, step)
        self._execute(f"delete from due where part {LISTED}", [json.dumps(step.partitions)])
        return step

    def _compute(self, partitions: list[str], step: Step) -> None:
        """Values for which the query fails hold up only their own partition."""
        listed = [json.dumps(partitions)]
        roots = [key for (key,) in self._execute(f"select key from roots where part {LISTED}", listed)]
        self._workspace.bound(self.definition.rows, [])  # an error of the compiler concerns all partitions
        try:
            rows = self._workspace.rows(self.definition.rows, roots)
        except QueryError as error:
            if len(partitions) == 1:
                step.problems[partitions[0]] = error.message
            else:
                self._compute(partitions[::2], step)
                self._compute(partitions[1::2], step)
            return
        found, ambiguous = self._by_key(rows, step)
        had = self._execute(f"select part, key from results where part {LISTED}", listed).fetchall()
        gone = [(part, key) for part, key in had if key not in found and key not in ambiguous]
        self._execute_many("delete from results where part = ? and key = ?", gone)
        new = found.keys() - {key for _, key in had}
        self._execute_many("insert into results values (?, ?)", [(self.partition_of(key), key) for key in new])
        step.rows |= {key: None for _, key in gone} | found

    def _by_key(self, rows: list[Values], step: Step) -> tuple[dict[str, Values], set[str]]:
        """Return the rows that have a key of their own, and the keys that several have."""
        keyed = []
        for row in rows:
            parts = [_text(row[name]) for name in self.definition.key]
            if "" in parts:
                name = self.definition.key[parts.index("")]
                problem = f"A row has no text, number or date in {name!r}, which is in the key. Add a `where` for it."
                step.problems[json.dumps([parts[at] for at in self.definition.partition])] = problem
            else:
                keyed.append((parts[0] if len(parts) == 1 else "/".join(map(_escaped, parts)), row))
        ambiguous = {key for key, count in Counter(key for key, _ in keyed).items() if count > 1}
        for key in ambiguous:
            problem = f"Several rows have the key {key!r:.200}. Add a column to `key`, or group by it."
            step.problems[self.partition_of(key)] = problem
        return {key: row for key, row in keyed if key not in ambiguous}, ambiguous


def _digest(values: Values) -> bytes:
    return blake2b(repr(values).encode(errors="backslashreplace"), digest_size=16).digest()


def _text(value: Any) -> str:
    """Return a value as a part of a key; "" if it cannot be one."""
    if value is None or isinstance(value, dict | list | bytes):
        return ""
    if isinstance(value, bool | float | Decimal):  # the same number is the same key, whatever its column's type
        number = Decimal(str(value) if isinstance(value, float) else value)
        text = f"{number:f}" if number else "0"
        return text.rstrip("0").rstrip(".") if "." in text else text
    return str(value)


def _escaped(part: str) -> str:
    return part.replace("%", "%25").replace("/", "%2F")
