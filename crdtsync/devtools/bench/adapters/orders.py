"""A PostgreSQL table of orders with eight columns of ordinary types, which the workloads copy between servers."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from typing import Any

from crdtsync.devtools.bench.adapters.postgres_server import Postgres

TABLE = "orders"
NEW, PAID = "new", "paid"  # the status of an order after `insert`, and after `update`
COLUMNS = {  # besides the id: the type of each column, and its value in a new row
    "customer": ("text", "'Customer ' || id % 9973"),
    "email": ("text", "left(md5(id::text), 12) || '@example.com'"),
    "status": ("text", f"'{NEW}'"),
    "quantity": ("integer", "1 + id % 20"),
    "total": ("numeric(12, 2)", "(100 + id::bigint * 7919 % 99900) / 100.0"),
    "gift": ("boolean", "id % 7 = 0"),
    "placed_at": ("timestamptz", "timestamptz '2024-01-01 00:00Z' + id * interval '1.000123 seconds'"),
}


class Orders:
    """The table on one server. It is created empty."""

    def __init__(self, server: Postgres) -> None:
        self.server = server
        columns = ", ".join(f"{name} {kind}" for name, (kind, _) in COLUMNS.items())
        server.query(f"CREATE TABLE {TABLE} (id bigint PRIMARY KEY, {columns})")

    def insert(self, ids: range, at_once: int) -> None:
        """Add rows, `at_once` in a transaction."""
        values = ", ".join(value for _, value in COLUMNS.values())
        statement = f"INSERT INTO {TABLE} SELECT id, {values} FROM generate_series(low, high) id"
        self.server.in_transactions(statement, ids, at_once)

    def update(self, ids: range, at_once: int) -> None:
        """Change the status of each row, `at_once` rows in a transaction."""
        statement = f"UPDATE {TABLE} SET status = '{PAID}' WHERE id BETWEEN low AND high"
        self.server.in_transactions(statement, ids, at_once)

    def arrival(self, ids: range, status: str, wait_for: Callable[[Callable[[], object]], None]) -> float:
        """Wait until all these rows have the status, and return the `time.perf_counter()` at which they had it.

        Only one row is polled, by its primary key: the last that was missing. Once it is there, one query looks for
        others. That query sees the table as it was when it began, so its own duration does not count.
        """
        missing: int | None = ids[-1]
        while missing is not None:
            wait_for(partial(self._has, missing, status))
            now = time.perf_counter()
            missing = self._last_missing(ids, status)
        return now

    def _has(self, id: int, status: str) -> bool:
        return bool(self.server.query(f"SELECT 1 FROM {TABLE} WHERE id = %s AND status = %s", id, status))

    def _last_missing(self, ids: range, status: str) -> int | None:
        statement = f"""
            SELECT max(wanted) FROM generate_series(%s, %s) wanted
            WHERE NOT EXISTS (SELECT FROM {TABLE} WHERE id = wanted AND status = %s)
        """
        found: int | None = self.server.query(statement, ids[0], ids[-1], status)[0][0]
        return found

    def rows(self, ids: range) -> list[dict[str, Any]]:
        """Return the columns of these rows, without the id, in the order of their ids."""
        statement = f"SELECT {', '.join(COLUMNS)} FROM {TABLE} WHERE id BETWEEN %s AND %s ORDER BY id"
        return [dict(zip(COLUMNS, row, strict=True)) for row in self.server.query(statement, ids[0], ids[-1])]

    def contents(self) -> tuple[int, int]:
        """Return the number of rows and a digest of their values."""
        return self._digest(f"{TABLE}::text")

    def versions(self) -> tuple[int, int]:
        """Return the number of rows and a digest that any write changes, even one of the values that a row has."""
        return self._digest("id || ' ' || xmin")

    def _digest(self, text: str) -> tuple[int, int]:
        ((count, digest),) = self.server.query(f"SELECT count(*), sum(hashtextextended({text}, 0)) FROM {TABLE}")
        return count, int(digest or 0)
