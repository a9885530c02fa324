"""The round trips of `hub init` and of a restart, with many small tables."""

from __future__ import annotations

from contextlib import closing
from typing import Annotated

import msgspec

from crdtsync.devtools.bench.adapters import open_adapter, rentals
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task

ROWS = 10  # of each table
UNITS = {
    "init": Unit("trips", what="of `hub init --two-way`, to the database that gets more"),
    "restart": Unit("trips", what="to the far database, from the hub's start until that has a waiting change"),
    "connections": Unit("connections", what="the most that were open to one database"),
}


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """The line has its delay only during the restart, since the other counts do not depend on it."""

    tables: Annotated[int, msgspec.Meta(ge=1)]
    round_trip_ms: Annotated[int, msgspec.Meta(ge=0)]


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    tables = [f"table_{number}" for number in range(params.tables)]
    with closing(open_adapter(task.system, task.place)) as system:
        for table in tables:
            system.run(rentals.plain_table(system.dialect, table, ROWS, {}))
        system.init()
        init = max(line.total.trips for line in system.lines)
        system.start()
        system.await_copy(tables)
        system.hub.wait_until_idle()
        system.hub.verify()  # so that no work of the first start is left for the second
        system.hub.stop()
        system.run([f"UPDATE {tables[-1]} SET amount = amount + 1 WHERE id = 1"])
        system.line.round_trip = params.round_trip_ms / 1000
        with system.line.measure() as restart:
            system.start()
            system.await_same(f"SELECT sum(amount) FROM {tables[-1]}")
        figures = {"init": init, "restart": restart.trips, "connections": system.most_connections()}
        return Sample(figures, system.checks(tables))


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
