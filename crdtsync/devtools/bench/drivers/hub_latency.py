"""From a commit in PostgreSQL to the new value in Redis, at a steady rate of updates of one row each.

Redis announces each write with a keyspace notification. Every update is about another row, so each has its own.
"""

from __future__ import annotations

import itertools
import threading
import time
from contextlib import closing
from functools import partial
from typing import Any

import msgspec

from crdtsync.devtools.bench import histograms
from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.adapters.postgres_server import record
from crdtsync.devtools.bench.open_loop import OpenLoop, arrivals
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task

UNITS = {
    f"visible_{at}": Unit("ms", what=f"from sending an UPDATE until Redis has it, {at}") for at in histograms.POINTS
}
QUIET = 30.0  # s without a notification after which no more are awaited


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """`rate` updates a second for `seconds`."""

    rate: float
    seconds: float


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    ids = range(max(1, sum(1 for _ in arrivals(params.rate, params.seconds, task.seed))))
    load, numbers = OpenLoop(params.rate, params.seconds, task.seed), itertools.count()
    sent: list[int] = []
    seen: dict[int, int] = {}
    with closing(open_adapter(task.system, task.place)) as system:

        def update() -> None:
            sent.append(time.perf_counter_ns())
            system.source.update_one(next(numbers))

        system.start()
        system.source.insert(ids, 100)
        system.await_changes(len(ids), ids[-1], record(ids[-1]))
        system.cache.config_set("notify-keyspace-events", "E$")
        with closing(system.cache.pubsub()) as notifications:
            notifications.subscribe("__keyevent@0__:set")
            notifications.get_message(timeout=QUIET)  # the confirmation
            listener = threading.Thread(target=_listen, args=(notifications, len(ids), seen), daemon=True)
            listener.start()
            load.run(update)
            listener.join()
        checks = system.checks(2 * len(ids), ids, partial(record, updated=True))
    checks.append(Check("every update is seen", len(seen) == len(ids), f"{len(seen)} of {len(ids)}"))
    times = histograms.of(at - sent[id] for id, at in seen.items())
    return Sample(
        histograms.percentiles(times, "visible"), checks, {"visible": histograms.packed(times)}, load.faults()
    )


def _listen(notifications: Any, count: int, seen: dict[int, int]) -> None:
    while len(seen) < count and (message := notifications.get_message(timeout=QUIET)):
        seen[int(message["data"].partition(b":")[2])] = time.perf_counter_ns()


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
