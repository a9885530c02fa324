"""The traffic to a distant database of Pagila's size: its first copy, single checkouts, and an idle day."""

from __future__ import annotations

import statistics
import time
from contextlib import closing
from typing import Annotated

import msgspec

from crdtsync.devtools.bench.adapters import open_adapter, rentals
from crdtsync.devtools.bench.adapters.far_sites import FarPostgres
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task

DAY = 86_400  # s
ECHO_SECONDS = 0.3  # after a checkout has arrived, for which the round trips still count as its own
PAUSE_SECONDS = 0.5  # between two checkouts
UNITS = {
    "copy": Unit("trips", what="from the hub's start until the far database has all rows and its whole schema"),
    "copy_bytes": Unit("MB", what="of that, in both directions"),
    "checkout": Unit("trips", what="for a transaction of three rows and its echo, the median"),
    "idle": Unit("MB", what="a day: the polls, and the verifications at their longest interval"),
    "verification": Unit("MB", what="for one verification of all tables"),
    "connections": Unit("connections", what="the most that were open to one database"),
}


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """`percent` is of Pagila's rows.  The idle hub is left alone for `rest_seconds`, and then measured."""

    percent: Annotated[int, msgspec.Meta(ge=1)]
    round_trip_ms: Annotated[int, msgspec.Meta(ge=0)]
    checkouts: Annotated[int, msgspec.Meta(ge=1)]
    rest_seconds: Annotated[float, msgspec.Meta(ge=0)]
    idle_seconds: Annotated[float, msgspec.Meta(gt=0)]


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    with closing(open_adapter(task.system, task.place)) as system:
        system.run(rentals.statements(system.dialect, params.percent))
        system.init()
        system.line.round_trip = params.round_trip_ms / 1000
        with system.line.measure() as copy:
            system.start()
            system.await_copy(rentals.TABLES)
        system.line.round_trip = 0
        system.hub.wait_until_idle()
        system.hub.verify()  # so that no regular pass falls among the checkouts
        system.line.round_trip = params.round_trip_ms / 1000
        checkout = statistics.median(_trips_of_checkout(system, number) for number in range(params.checkouts))
        figures = {"copy": copy.trips, "copy_bytes": copy.bytes / 1e6, "checkout": checkout} | _idle_day(system, params)
        return Sample(figures | {"connections": system.most_connections()}, system.checks(rentals.TABLES))


def _trips_of_checkout(system: FarPostgres, number: int) -> int:
    time.sleep(PAUSE_SECONDS)
    with system.line.measure() as traffic:
        system.run(rentals.checkout(f"checkout {number}"))
        system.await_same("SELECT count(*) FROM payment_1")
        time.sleep(ECHO_SECONDS)
    return traffic.trips


def _idle_day(system: FarPostgres, params: Params) -> dict[str, float]:
    """Verification takes hours to slow down.  So the regular passes are put off, and one pass is counted apart."""
    from crdtsync.hub.safety.verification.schedule import SOURCE_PAUSE_MAX

    system.line.round_trip = 0
    system.hub.stop()
    system.hub_file = system.hub_file.replace("[[flows]]\n", f"[[flows]]\nverify_every = {DAY}\n")
    system.start()
    system.hub.wait_until_idle()
    system.hub.verify()
    with system.line.measure() as verification:
        system.hub.verify()
    system.line.round_trip = params.round_trip_ms / 1000
    time.sleep(params.rest_seconds)
    with system.line.measure() as polls:
        time.sleep(params.idle_seconds)
    per_second = polls.bytes / params.idle_seconds + verification.bytes / SOURCE_PAUSE_MAX
    return {"idle": per_second * DAY / 1e6, "verification": verification.bytes / 1e6}


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
