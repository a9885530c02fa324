"""Measures how far a system's first copy is, for the log and the status.

A first copy has two stages, each of which is added up over the system's tables: reading its rows into the store, and
writing those of other systems to it.  Nothing but the display depends on these figures.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Iterable, Mapping
from contextlib import ExitStack, suppress
from datetime import timedelta
from typing import Any, NamedTuple

from crdtsync.hub.config.checks import connector_can
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.catalogue import one_look
from crdtsync.hub.records.members import Members
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.worker import Worker, WorkerContext
from crdtsync.hub.store import state
from crdtsync.hub.store.first_copies import has_had_first_copy, was_ever_read
from crdtsync.hub.tasks.steps import Steps

log = logging.getLogger("crdtsync.hub")

LOOK_SECONDS = 1.0
RATE_SECONDS = 30.0  # over which a rate is taken
LOG_SECONDS_MIN, LOG_SECONDS_MAX = 5.0, 60.0  # between lines; within these bounds, a fifth of the time so far
TELLING_SHARE = 0.01  # of the rows; fewer say nothing about the time left
ESTIMATES_AT_ONCE = 20  # in one look.  The scans of many small tables overtake that, and need none
REST_SECONDS = 3600.0
WORDS = {"in": ("read", "from"), "out": ("written", "to")}


class Rows(NamedTuple):
    """Counts the copied rows of one table, or of several."""

    done: int
    total: int | None  # an estimate until they are finished; None while there is none
    is_finished: bool

    @classmethod
    def together(cls, parts: Iterable[Rows]) -> Rows:
        parts = list(parts)
        totals = [each.total for each in parts if each.total is not None]
        total = sum(totals) if len(totals) == len(parts) else None
        return cls(sum(each.done for each in parts), total, all(each.is_finished for each in parts))


class Stage:
    """The reading or the writing of one system, from the first look at it."""

    def __init__(self, system: str, direction: str, now: float) -> None:
        self._system, self._direction = system, direction
        self._samples: deque[tuple[float, int]] = deque()  # (time, rows done), of the last RATE_SECONDS
        self._first = now, 0  # the last such sample before the rows began to move
        self._began = self._logged = now
        self._has_ended = False

    def observe(self, rows: Rows, now: float) -> dict[str, Any] | None:
        """Log its progress if that is due.  Returns its row for the status, or None if there is nothing to show."""
        (verb, preposition), rate = WORDS[self._direction], self._rate(rows.done, now)
        if self._has_ended or not (rows.done or rows.total):
            return None
        if rows.is_finished:
            self._has_ended = True
            _announce(f"all {rows.done:,} rows {verb} {preposition} {self._system}")
            return None
        left = self._seconds_left(rows, now) if rate else None
        if rate and now - self._logged >= min(max((now - self._began) / 5, LOG_SECONDS_MIN), LOG_SECONDS_MAX):
            self._logged = now
            amount = f"{rows.done:,}" + ("" if rows.total is None else f" of about {rows.total:,}")
            pace = f"{rate:,.0f} a second" + ("" if left is None else f", {timedelta(seconds=left)} left")
            _announce(f"{amount} rows {verb} {preposition} {self._system}, {pace}")
        figures = {"done": rows.done, "total": rows.total, "per_second": round(rate, 1), "seconds_left": left}
        return {"direction": self._direction, **figures}

    def _seconds_left(self, rows: Rows, now: float) -> int | None:
        """By the pace so far, since the writing of a table comes in a burst after its reading."""
        then, before = self._first
        if rows.total is None or rows.done <= max(before, TELLING_SHARE * rows.total):
            return None
        return round((rows.total - rows.done) * (now - then) / (rows.done - before))

    def _rate(self, done: int, now: float) -> float:
        samples = self._samples
        if not samples or self._first[1] == done:  # the wait before the first rows says nothing about the rest
            self._first = now, done
            samples.clear()
        samples.append((now, done))
        while len(samples) > 2 and now - samples[1][0] >= RATE_SECONDS:
            samples.popleft()
        then, before = samples[0]
        return max(done - before, 0) / (now - then) if now > then else 0.0


def _announce(progress: str) -> None:
    log.info("First copy: %s", progress, extra={"notice": True})  # `crdtsync start` shows a notice on a terminal


def copy_meters(context: WorkerContext, routes: Mapping[str, Route], system: str) -> list[Worker]:
    """One, if the system's first copy is yet to end."""
    meter = CopyMeter(context, routes, system)
    return [meter.worker] if meter.is_needed else []


class CopyMeter:
    """Its row in the store names the flows of the copy, so that those which have ended still count after a restart."""

    def __init__(self, context: WorkerContext, routes: Mapping[str, Route], system: str) -> None:
        self._config, self._store, self._stats, self._system = context.config, context.store, context.stats, system
        self._stored: dict[str, Any] = self._store.rows.get(state.PROGRESS + system, {})
        self.worker = Worker(context, f"progress/{system}", self._run, system, lane=f"care/{system}")
        can_scan = {name: connector_can(self._config, name, "scan") for name in self._config.systems}
        flows = [route.flow for route in routes.values() if not route.flow.dry_run]
        scanned = [flow for flow in flows if flow.inbound and flow.backfill and can_scan[flow.system]]
        estimates, written = self._stored.get("estimates", {}), self._stored.get("written", {})
        self._read = [
            routes[flow.name]
            for flow in scanned
            if flow.system == system and (flow.name in estimates or not was_ever_read(self._store, flow.name))
        ]
        self._estimates: dict[str, int | None] = {each.flow.name: estimates.get(each.flow.name) for each in self._read}
        can_estimate = self._read and connector_can(self._config, system, "estimate")
        self._unasked = deque(self._read if can_estimate else ())
        elsewhere = [flow for flow in scanned if flow.system != system and not flow.movements]
        others = grouped(elsewhere, lambda flow: flow.entity)
        self._sources = {  # by outbound flow
            flow.name: (flow, others[flow.entity])
            for flow in flows
            if flow.system == system and flow.outbound and flow.deliver == "state" and flow.entity in others
            if flow.name in written or not has_had_first_copy(self._store, flow)
        }
        self._uncounted = {name: written.get(name, 0) - self._delivered(name) for name in self._sources}
        self._subset_sizes: dict[str, int] = {}  # by flow
        self._stages = {way: Stage(system, way, self._store.clock.monotonic()) for way in WORDS}
        self.is_needed = bool(self._read or self._sources or self._stored)

    def _run(self, worker: Worker) -> Steps[None]:
        while self.is_needed and not worker.stopping:
            self._look()
            worker.succeeded()
            yield LOOK_SECONDS
            self._estimate(worker)
        worker.disconnect()
        yield REST_SECONDS

    def _estimate(self, worker: Worker) -> None:
        """Estimate the tables whose scan has not reported a size.  Other tasks report the system's failures."""
        if not (self._unasked and any(self._backfill(route.flow) for route in self._read)):
            return  # the system is not ready to be read
        with ExitStack() as looks:
            for _ in range(min(ESTIMATES_AT_ONCE, len(self._unasked))):
                route = self._unasked.popleft()
                if self._estimates[route.flow.name] is None and self._backfill(route.flow).get("total") is None:
                    with suppress(Unavailable, NotImplementedError):
                        connector = worker.connector
                        looks.enter_context(one_look(connector.catalogue() if connector.can("catalogue") else None))
                        rows = connector.estimate(route.flow)
                        self._estimates[route.flow.name] = rows // (route.share.partitions if route.share else 1)
        if not self._unasked:
            worker.disconnect()

    def _look(self) -> None:
        rows, now = self._store.rows, self._store.clock.monotonic()
        estimates = {name: size for _, row in rows.items(state.PROGRESS) for name, size in row["estimates"].items()}
        estimates |= self._estimates
        written = {name: self._written(flow, sources, estimates) for name, (flow, sources) in self._sources.items()}
        totals = {
            "in": Rows.together(self._scanned(route.flow, estimates) for route in self._read),
            "out": Rows.together(written.values()),
        }
        if totals["out"].is_finished and self._waits_for_report():
            totals["out"] = totals["out"]._replace(is_finished=False)
        stages = [stage for way, each in totals.items() if (stage := self._stages[way].observe(each, now))]
        done = {name: each.done for name, each in written.items()}
        row: dict[str, Any] = {"estimates": dict(self._estimates), "written": done, "stages": stages}
        row["is_read"] = totals["in"].is_finished
        if all(each.is_finished for each in totals.values()):
            self.is_needed = False
            if self._stored:
                rows.delete(state.PROGRESS + self._system)
        elif any(self._stored.get(name) != value for name, value in row.items()):
            self._stored = row | {"time": self._store.clock.time()}
            rows.put(state.PROGRESS + self._system, self._stored)

    def _waits_for_report(self) -> bool:
        """Whether a source has been read and its meter has yet to say so.  Otherwise "written" would come first."""
        rows = self._store.rows
        for system in {source.system for _, sources in self._sources.values() for source in sources}:
            row = rows.get(state.PROGRESS + system, {})
            flows = row.get("estimates", ())
            if row.get("is_read") is False and all(was_ever_read(self._store, name) for name in flows):
                return True
        return False

    def _scanned(self, flow: Flow, estimates: Mapping[str, int | None]) -> Rows:
        backfill = self._backfill(flow)
        done, total = backfill.get("done", 0), backfill.get("total")
        total = estimates.get(flow.name) if total is None else total
        return Rows(done, None if total is None else max(total, done), bool(backfill.get("complete")))

    def _written(self, flow: Flow, sources: list[Flow], estimates: Mapping[str, int | None]) -> Rows:
        """Changes are delivered during the copy too, and rows that the system has already are not."""
        read = Rows.together(self._scanned(source, estimates) for source in sources)
        if (size := self._size_of_subset(flow)) is not None:
            read = Rows(size, size, True)
        if has_had_first_copy(self._store, flow):
            return Rows(read.done, read.done, True)
        return Rows(min(self._uncounted[flow.name] + self._delivered(flow.name), read.done), read.total, False)

    def _size_of_subset(self, flow: Flow) -> int | None:
        """Return None for a table that goes whole, and until its members are known."""
        members = None if flow.name in self._subset_sizes else Members.of(self._store, flow)
        if members and (rule := members.rule(flow.entity)) and rule.is_divided:
            self._subset_sizes[flow.name] = sum(1 for _ in members.keys(flow.entity))
        return self._subset_sizes.get(flow.name)

    def _delivered(self, flow: str) -> int:
        """Since this hub started."""
        return self._stats.sum_of([(flow, "out", "delivered"), (flow, "out", "dead")])

    def _backfill(self, flow: Flow) -> dict[str, Any]:
        found: dict[str, Any] = self._store.rows.get(state.BACKFILLS + flow.name, {})
        return found
