"""The applications' transactions.  A plan names a row by a number, which picks one of those that exist then."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from random import Random
from typing import Any

from crdtsync.devtools.hub_sim.plan import Action
from crdtsync.devtools.hub_sim.scenarios.tables.layout import EDITED, NOTE, PARENTS, RANGE, REFERENCE, UNIQUE, Layout
from crdtsync.devtools.hub_sim.systems import Application

Row = dict[str, Any]
RESERVED = "reserved"  # starts the tags of rows that these transactions leave alone
PAUSES = (0.001, 0.01, 0.05, 0.2, 0.5)  # the longest, in seconds, between two writes; most come in bursts


def times(random: Random, count: int, first: float = 0.2) -> Iterator[float]:
    at = first
    for _ in range(count):
        yield round(at, 4)
        at += random.random() * random.choice(PAUSES)


def draw_write(random: Random, at: float, number: int, kind: str, system: str, layout: Layout) -> Action:
    """Half of the writes go to the first three rows, so that they meet each other."""
    pick = random.randrange(random.choice([3, 1000]))
    arguments = {"system": system, "table": random.choice(layout.tables), "pick": pick, "value": f"v{number}"}
    return Action(at, kind, arguments | {"column": random.choice(EDITED), "other": random.randrange(1000)})


class Write:
    """One transaction in one database."""

    def __init__(self, layout: Layout, transaction: Application, arguments: Mapping[str, Any]) -> None:
        self._layout, self._transaction, self._arguments = layout, transaction, arguments
        self._table, self._value = arguments["table"], arguments["value"]

    def perform(self, kind: str) -> None:
        kinds: dict[str, Callable[[], object]] = {
            "insert": lambda: self._insert(self._table, self._value),
            "insert family": self.insert_family,
            "edit": lambda: self._update(self._table, {self._arguments["column"]: self._value}),
            "edit many": self._edit_many,
            "move": self._move,
            "merge": self._merge,
            "exchange": self._exchange,
            "delete": self._delete,
            "note": lambda: self._update(self._table, {NOTE: self._value}),
        }
        kinds[kind]()

    def insert_family(self) -> None:
        """A row in each table, each the child of the one before."""
        parent = None
        for table in self._layout.tables:
            parent = self._insert(table, f"{self._value}-{table}", parent)

    def _pick(self, table: str, argument: str = "pick") -> Row | None:
        rows = [row for row in self._transaction.rows(table) if not row["tag"].startswith(RESERVED)]
        return rows[self._arguments[argument] % len(rows)] if rows else None

    def _insert(self, table: str, tag: str, parent: Row | None = None) -> Row | None:
        row: Row = {"tag": tag, UNIQUE: f"code {tag}"} | {name: f"{name} {tag}" for name in EDITED}
        if table in PARENTS:
            if (parent := parent or self._pick(PARENTS[table])) is None:
                return None
            row[REFERENCE] = parent["id"]
        if "id" in self._arguments:
            row["id"] = self._arguments["id"]
        elif not self._layout.local_ids and len(self._layout.systems("both")) > 1:
            system = list(self._layout.directions).index(self._arguments["system"])
            row["id"] = system * RANGE + 1000 + int(self._value[1:])
        return self._transaction.insert(table, row)

    def _update(self, table: str, values: Row, argument: str = "pick") -> None:
        if (row := self._pick(table, argument)) is not None:
            self._transaction.update(table, {"id": row["id"]}, values)

    def _edit_many(self) -> None:
        for table in self._layout.tables:
            self._update(table, {self._arguments["column"]: self._value})
            self._update(table, dict.fromkeys(EDITED, f"{self._value}b"), "other")

    def _move(self) -> None:
        if self._table in PARENTS and (parent := self._pick(PARENTS[self._table], "other")) is not None:
            self._update(self._table, {REFERENCE: parent["id"]})

    def _merge(self) -> None:
        """Move all children of a parent to another, and delete it."""
        table = self._table if self._table in PARENTS else self._layout.tables[1]
        old, new = self._pick(PARENTS[table], "other"), self._pick(PARENTS[table])
        if old is not None and new is not None and old != new:
            self._transaction.update(table, {REFERENCE: old["id"]}, {REFERENCE: new["id"]})
            self._transaction.delete(PARENTS[table], {"id": old["id"]})

    def _exchange(self) -> None:
        one, other = self._pick(self._table), self._pick(self._table, "other")
        if one is not None and other is not None and one != other:
            for row, value in ((one, None), (other, one[UNIQUE]), (one, other[UNIQUE])):
                self._transaction.update(self._table, {"id": row["id"]}, {UNIQUE: value})

    def _delete(self) -> None:
        if (row := self._pick(self._table, "other")) is not None:
            self._delete_with_children(self._table, row)

    def _delete_with_children(self, table: str, row: Row) -> None:
        for child_table in [name for name, parent in PARENTS.items() if parent == table and not self._layout.cascades]:
            for child in self._transaction.rows(child_table):
                if child[REFERENCE] == row["id"]:
                    self._delete_with_children(child_table, child)
        self._transaction.delete(table, {"id": row["id"]})
