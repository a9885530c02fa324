"""How much faster the hub verifies rows that have not changed than it copied them."""

from __future__ import annotations

import time
from contextlib import closing

import msgspec

from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.adapters.orders import NEW
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task

UNITS = {
    "speed_up": Unit("", higher=True, what="time of the backfill, over that of the second verification"),
    "backfill": Unit("1/s", higher=True, what="rows per second, from the hub's start until the target has them"),
    "first": Unit("1/s", higher=True, what="rows per second in the first verification of both tables"),
    "again": Unit("1/s", higher=True, what="rows per second in the second"),
}
AT_ONCE = 10_000  # rows in one transaction
SETTLE_SECONDS = 2.0  # verification does not judge a record of the last second, whose delivery may be under way


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """The rows of the table."""

    records: int


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    ids = range(params.records)
    with closing(open_adapter(task.system, task.place)) as system:
        system.source.insert(ids, AT_ONCE)
        system.launch()
        began = time.perf_counter()
        backfill = system.target.arrival(ids, NEW, system.wait_for) - began
        system.settle()
        seconds, results = [], []
        for _ in range(2):
            began = time.perf_counter()
            results += system.hub.verify()
            seconds.append(time.perf_counter() - began)
        found = [(row["state"], row["records"], row["repaired"]) for row in results]
        checks = [Check("both tables agree each time", found == [("verified", len(ids), 0)] * 4, str(found))]
        time.sleep(SETTLE_SECONDS)
        system.target.update(ids[-1:], 1)
        repaired = sum(row["repaired"] for row in system.hub.verify())
        is_equal = system.source.contents() == system.target.contents()
        detail = f"{repaired} rows were repaired, and the tables {'agree' if is_equal else 'differ'}"
        checks.append(Check("a row that is edited by hand is repaired", repaired == 1 and is_equal, detail))
    first, again = seconds
    rates = {"backfill": len(ids) / backfill, "first": len(ids) / first, "again": len(ids) / again}
    return Sample({"speed_up": backfill / again, **rates}, checks)


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
