"""The hub from PostgreSQL's table of orders to a Delta table in a folder, on the same disk."""

from __future__ import annotations

import importlib.util
import time
from functools import partial
from typing import Any

from crdtsync.devtools.bench.adapters.orders import COLUMNS, TABLE
from crdtsync.devtools.bench.adapters.table_copies import HubOneWay
from crdtsync.devtools.bench.results import Check
from crdtsync.support.extras import install_advice

QUIET_SECONDS = 1.0  # without a commit, after which the rows are read


class HubToDelta(HubOneWay):
    """The second PostgreSQL server stays idle. The flow writes at once, and not every minute as it would by default."""

    title = "crdtsync hub, PostgreSQL to Delta Lake, current rows"
    semantics = "mapped, merged per field, stored with its sync state, and committed to a Delta table in a folder"
    _next_version = 0  # of the table: the first that has not been seen

    @classmethod
    def missing(cls) -> str:
        is_absent = importlib.util.find_spec("deltalake") is None
        return f"the package deltalake is not installed. {install_advice('delta')}" if is_absent else super().missing()

    def hub_file(self) -> str:
        return f'{super().hub_file()}\ntier = "normal"\ntable_like = "source"\n'  # the target's flow is the last

    def settings(self, name: str) -> str:
        return super().settings(name) if name == "source" else 'type = "delta"\npath = "lake"'

    def _table(self, version: int | None = None) -> Any:
        from deltalake import DeltaTable

        return DeltaTable(self.directory / "lake" / TABLE, version)

    def arrival(self, ids: range, status: str) -> float:
        """Only the log is watched while the hub works, since reading the rows would take its processor.

        When the hub is idle, the earliest version that has all the rows is looked for.
        """
        seen: dict[int, float] = {}  # by version, when it appeared
        first = self._next_version
        while not (seen and self._has(ids, status, max(seen))):
            self.wait_for(partial(self._has_come_to_rest, seen, len(seen)))
        version = max(seen)
        while version > first and self._has(ids, status, version - 1):
            version -= 1
        return seen[version]

    def _has_come_to_rest(self, seen: dict[int, float], known: int) -> bool:
        while (self.directory / "lake" / TABLE / "_delta_log" / f"{self._next_version:020}.json").exists():
            seen[self._next_version] = time.perf_counter()
            self._next_version += 1
        return len(seen) > known and time.perf_counter() > max(seen.values()) + QUIET_SECONDS

    def _has(self, ids: range, status: str, version: int) -> bool:
        condition = f"id BETWEEN {ids[0]} AND {ids[-1]} AND status = '{status}'"
        return sum(batch.num_rows for batch in self._table(version).scan(["id"], condition)) == len(ids)

    def is_equal(self) -> bool:
        import pyarrow

        rows = pyarrow.table(self._table().scan(["id", *COLUMNS]).read_all()).to_pylist()
        expected = self.source.server.query(f"SELECT id, {', '.join(COLUMNS)} FROM {TABLE} ORDER BY id")
        return sorted(tuple(row.values()) for row in rows) == list(map(tuple, expected))

    def checks(self) -> list[Check]:
        return [self.hub.check_dead_letters()]
