"""An office and its branches, with a node at each site: single checkouts, a steady stream of them, and an idle day."""

from __future__ import annotations

import itertools
import math
import statistics
import time
from collections.abc import Iterator
from contextlib import closing
from typing import Annotated

import msgspec

from crdtsync.client.admin import AdminClient
from crdtsync.devtools.bench.adapters import open_adapter, shop
from crdtsync.devtools.bench.adapters.shop import PostgresShop
from crdtsync.devtools.bench.adapters.shop_sites import ShopSites
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task
from crdtsync.devtools.bench.usage import PeakMemory, cpu_seconds

DAY = 86_400  # s
PAUSE_SECONDS = 0.23  # between two single checkouts; it is no divisor of the hub's intervals
STREAM_PAUSE_SECONDS = 0.02
UNITS = {
    "p95": Unit("ms", what="from a checkout until the other site has it, in the slower direction"),
    "to_office": Unit("ms", what="the median from a branch to the office"),
    "to_branch": Unit("ms", what="the median from the office to a branch"),
    "line_bytes": Unit("B", what="on one line for each change of the stream, in both directions"),
    "office_cpu": Unit("µs", what="CPU time of the office's node for each change of the stream"),
    "branch_cpu": Unit("µs", what="the same of one branch's node"),
    "disk": Unit("B", what="by which the office's row table grows for each change of the stream"),
    "office_memory": Unit("MB", what="the peak of its node's own memory during the stream"),
    "branch_memory": Unit("MB", what="the same of one branch's node"),
    "idle": Unit("MB", what="a day on one line, with TLS, and without the headers of TCP and IP"),
    "idle_cpu": Unit("%", what="of a core, for the office's idle node"),
}


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """`checkouts` are timed singly in each direction. All sites then take turns with the `streamed` ones."""

    sites: Annotated[int, msgspec.Meta(ge=2)]
    rows: Annotated[int, msgspec.Meta(ge=100)]
    round_trip_ms: Annotated[int, msgspec.Meta(ge=0)]
    checkouts: Annotated[int, msgspec.Meta(ge=1)]
    streamed: Annotated[int, msgspec.Meta(ge=1)]
    rest_seconds: Annotated[float, msgspec.Meta(ge=0)]
    idle_seconds: Annotated[float, msgspec.Meta(gt=0)]


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    with closing(open_adapter(task.system, task.place)) as system:
        system.fill(params.rows)
        system.copy()
        while len(system.shops) < params.sites:
            system.add_branch()
        system.settle()
        for line in system.lines:
            line.round_trip = params.round_trip_ms / 1000
        numbers = itertools.count(params.rows)
        figures = _latencies(system, numbers, params.checkouts) | _stream(system, numbers, params.streamed)
        return Sample(figures | _idle_day(system, params), system.checks())


def _latencies(system: ShopSites, numbers: Iterator[int], count: int) -> dict[str, float]:
    ways = {"to_office": (system.target, system.source), "to_branch": (system.source, system.target)}
    times = {way: sorted(_latency(system, *ends, next(numbers)) for _ in range(count)) for way, ends in ways.items()}
    p95 = max(each[math.ceil(0.95 * count) - 1] for each in times.values())
    return {"p95": p95} | {way: statistics.median(each) for way, each in times.items()}


def _latency(system: ShopSites, origin: PostgresShop, other: PostgresShop, number: int) -> float:
    """Return the milliseconds from a checkout's last commit until the other database has that."""
    time.sleep(PAUSE_SECONDS)
    origin.check_out(range(number, number + 1), system.sizes.products)
    begin = time.perf_counter()
    system.wait_for(lambda: other.query(f"SELECT 1 FROM orders WHERE number = 'N-{number}' AND status = 'paid'"))
    return (time.perf_counter() - begin) * 1000


def _stream(system: ShopSites, numbers: Iterator[int], count: int) -> dict[str, float]:
    office, branch = system.reader_pids[0], system.reader_pids[-1]
    system.settle()
    before = _totals(system)
    with closing(PeakMemory(lambda: office)) as at_office, closing(PeakMemory(lambda: branch)) as at_branch:
        for site, number in zip(itertools.cycle(system.shops), itertools.islice(numbers, count)):
            site.check_out(range(number, number + 1), system.sizes.products)
            time.sleep(STREAM_PAUSE_SECONDS)
        system.await_agreement()
        system.settle()
    costs = {name: (total - before[name]) / (count * shop.CHANGES) for name, total in _totals(system).items()}
    return costs | {"office_memory": at_office.megabytes, "branch_memory": at_branch.megabytes}


def _totals(system: ShopSites) -> dict[str, float]:
    return {
        "line_bytes": system.lines[-1].total.bytes,
        "office_cpu": cpu_seconds(system.reader_pids[:1]) * 1e6,
        "branch_cpu": cpu_seconds(system.reader_pids[-1:]) * 1e6,
        "disk": AdminClient(system.hubs[0].client).status()["storage"]["table_bytes"],
    }


def _idle_day(system: ShopSites, params: Params) -> dict[str, float]:
    time.sleep(params.rest_seconds)
    before = _totals(system)
    time.sleep(params.idle_seconds)
    rates = {name: (total - before[name]) / params.idle_seconds for name, total in _totals(system).items()}
    return {"idle": rates["line_bytes"] * DAY / 1e6, "idle_cpu": rates["office_cpu"] / 1e4}


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
