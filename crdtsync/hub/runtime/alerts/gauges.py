"""Measures a node's disk, and the log that a database retains for the hub.  The ranges of ids have their own task."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, suppress
from typing import Any

import msgspec

from crdtsync import errors
from crdtsync.hub.config.checks import connector_can
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.kit.gauges import Gauge
from crdtsync.hub.rules.identity.checks import known_connector
from crdtsync.hub.stages.core.worker import Worker, WorkerContext
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.steps import Steps

FIRST_SECONDS = 45.0  # before the first measurement, to spare the start.  The sampler reads it a little later
LOOK_SECONDS = 60.0
CALM_SECONDS = 300.0  # between two looks at a log that is nearly empty, since each takes a new connection
CALM_SHARE = 0.05  # of its limit
STATUS_SECONDS = 0.05  # the heartbeat waits so long for the node's figures, and otherwise gets the previous ones
DISK_REMEDY = "Enlarge the volume, or shorten the periods in [hub.retention]."


def reported_gauges(beats: dict[str, dict[str, Any]]) -> Iterator[Gauge]:
    """Yield the gauges of the running hubs.  `beats` are from `status.heartbeats`."""
    for beat in (beat for beat in beats.values() if beat["state"] == "running"):
        for part in (beat, *beat["workers"].values()):
            yield from msgspec.convert(part.get("gauges", []), list[Gauge])


class DiskMeter:
    def __init__(self, store: State) -> None:
        self._store, self._due = store, store.clock.monotonic() + FIRST_SECONDS
        self._rows: list[dict[str, Any]] = []

    def rows(self) -> list[dict[str, Any]]:
        """Return the `gauges` of the node's heartbeat.  The limit is what the store could grow to."""
        if self._store.clock.monotonic() >= self._due:
            self._due = self._store.clock.monotonic() + LOOK_SECONDS
            with suppress(errors.CrdtsyncError):
                storage = self._store.node.status(STATUS_SECONDS, count_lag=False)["storage"]
                used = storage["table_bytes"] + storage["journal_bytes"]
                limit = used + storage["disk_free_bytes"]
                self._rows = [Gauge("disk", self._store.node.name, "", used, limit, DISK_REMEDY).as_row()]
        return self._rows


def log_meters(context: WorkerContext, system: str) -> list[Worker]:
    """Return a task if the system retains a log.  A separate task also runs while the stream fails."""
    config = context.config.whole
    is_read = any(flow.inbound for flow in config.flows_of(system))
    if context.config.partition is not None or not (is_read and connector_can(config, system, "retained_log")):
        return []
    return [Worker(context, f"log/{system}", _measure_log, system)]


def _measure_log(worker: Worker) -> Steps[None]:
    """If the database is down, keep the last figure.  The other tasks report the outage."""
    config, store = worker.context.config.whole, worker.context.store
    yield FIRST_SECONDS
    while not worker.stopping:
        gauge = None
        with suppress(Unavailable), closing(known_connector(config, worker.system, store)) as connector:
            gauge = connector.retained_log()
            worker.details["gauges"] = [gauge.as_row()] if gauge else []
        worker.succeeded()
        is_calm = gauge is not None and (gauge.limit is None or gauge.used < CALM_SHARE * gauge.limit)
        yield CALM_SECONDS if is_calm else LOOK_SECONDS
