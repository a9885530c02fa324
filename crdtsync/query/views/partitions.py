"""The tables in which a view keeps track of a stage's partitions.

Lists go to SQLite and come back as one JSON value. Each row of a statement would release the GIL, and wait to get it
back from a busy thread.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from crdtsync.support.placeholders import Bindings, bindings, placeholder

SCHEMA = """
    create table {roots} (key text primary key, part text not null) without rowid;  -- the partition of each root row
    create index {roots}_by_part on {roots} (part);
    create table {results} (part text, key text, primary key (part, key)) without rowid;  -- what the caller has
    create table {due} (part text not null unique, urgent integer not null);
    create index {due}_in_order on {due} (urgent);
"""
LISTED = "in (select value from json_each(?))"


class Partitions:
    """Those of the stage with this number. A partition is named by the values of its terms, as a JSON list.

    A step has up to `at_once` of them. With `roots_max`, it ends after the partition that brings it to so many rows.
    """

    def __init__(self, connection: sqlite3.Connection, stage: int, at_once: int, roots_max: int | None) -> None:
        self._roots, self._results, self._due = f"roots{stage}", f"results{stage}", f"due{stage}"
        connection.executescript(SCHEMA.format(roots=self._roots, results=self._results, due=self._due))
        self._execute, self._at_once, self._roots_max = connection.execute, at_once, roots_max

    def _column(self, query: str, parameters: Sequence[Any] | Bindings = ()) -> list[str]:
        """Return the result of a query whose only column is `text`."""
        (texts,) = self._execute(f"select json_group_array(text) from ({query})", parameters).fetchone()
        return list(json.loads(texts))

    # -- the root's rows

    def place(self, keys: list[str], partitions: Mapping[str, str]) -> None:
        """Note the partitions of these rows. One that is not in `partitions` no longer exists."""
        if gone := [key for key in keys if key not in partitions]:
            self._execute(f"delete from {self._roots} where key {LISTED}", [json.dumps(gone)])
        self._execute(
            f"insert into {self._roots} select key, value from json_each(?) where true "
            "on conflict do update set part = excluded.part where part != excluded.part",
            [json.dumps(partitions)],
        )

    def forget_roots(self) -> None:
        """Forget the partitions of all rows."""
        self._execute(f"delete from {self._roots}")

    def roots_of(self, partitions: list[str]) -> list[str]:
        """Return the keys of their rows."""
        return self._column(f"select key as text from {self._roots} where part {LISTED}", [json.dumps(partitions)])

    # -- the result's keys

    def results_of(self, partitions: list[str]) -> dict[str, str]:
        """Return the keys that the caller has in these partitions, each with its partition."""
        query = f"select json_group_object(key, part) from {self._results} where part {LISTED}"
        return dict(json.loads(self._execute(query, [json.dumps(partitions)]).fetchone()[0]))

    def add_results(self, partitions: Mapping[str, str]) -> None:
        """Note keys, each with its partition."""
        if partitions:
            self._execute(
                f"insert or ignore into {self._results} select value, key from json_each(?)", [json.dumps(partitions)]
            )

    def remove_results(self, partitions: Mapping[str, str]) -> None:
        """Forget keys, each with its partition."""
        if partitions:
            query = f"delete from {self._results} where (part, key) in (select value, key from json_each(?))"
            self._execute(query, [json.dumps(partitions)])

    # -- what has yet to be computed

    def mark(self, partitions: Iterable[str]) -> None:
        """Make these due."""
        self._execute(
            f"insert or ignore into {self._due} select value, 0 from json_each(?)", [json.dumps(list(partitions))]
        )

    def mark_all(self) -> None:
        """Make all due that have a row of the root."""
        self._execute(f"insert or ignore into {self._due} select part, 0 from {self._roots}")

    def mark_roots(self, among: str, parameters: Sequence[Any] | Bindings) -> None:
        """Make the partitions of some rows of the root due. `among` is the SQL that tests their key.

        If they are few, they are urgent, so that a small change does not wait behind a large one.
        """
        parts = f"select distinct part as text from {self._roots} where key {among}"
        few = self._column(f"{parts} limit {self._at_once + 1}", parameters)
        if len(few) > self._at_once:
            self._execute(f"insert or ignore into {self._due} select text, 0 from ({parts})", parameters)
        elif few:
            self._execute(
                f"insert into {self._due} select value, 1 from json_each(?) where true "
                "on conflict do update set urgent = 1 where not urgent",
                [json.dumps(few)],
            )

    def has_due(self) -> bool:
        """Return whether any is due."""
        return self._execute(f"select 1 from {self._due} limit 1").fetchone() is not None

    def take_due(self) -> list[str]:
        """Return the oldest of the urgent ones and of the others. They are no longer due."""
        query = f"select part as text from {self._due} where urgent = ? order by rowid limit {self._at_once}"
        partitions = self._bounded(self._column(query, [1])) + self._bounded(self._column(query, [0]))
        if partitions:
            self._execute(f"delete from {self._due} where part {LISTED}", [json.dumps(partitions)])
        return partitions

    def not_due_after(self, partition: str) -> list[str]:
        """Return the next in the order of their names, of all that have a row of the root or a key of the result."""
        test = f"part > {placeholder(0)} and part not in (select part from {self._due})"
        query = (
            f"select part as text from {self._roots} where {test} "
            f"union select part from {self._results} where {test} order by 1"
        )
        return self._bounded(sorted(self._column(f"{query} limit {self._at_once}", bindings([partition]))))

    def _bounded(self, partitions: list[str]) -> list[str]:
        if self._roots_max is None:
            return partitions
        rows = 0
        for taken, partition in enumerate(partitions, 1):
            rows += self._execute(f"select count(*) from {self._roots} where part = ?", [partition]).fetchone()[0]
            if rows >= self._roots_max:
                return partitions[:taken]
        return partitions
