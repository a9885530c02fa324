"""Reads one system: its stream, its polls, its inbox and its backfills, each in a thread of its own."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from typing import Any

from crdtsync.hub import state
from crdtsync.hub.commit import queues
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event, Page, Unavailable
from crdtsync.hub.inbound.intake import Intake, Origin
from crdtsync.hub.runtime import reconfiguration
from crdtsync.hub.runtime.pipeline import Pipeline
from crdtsync.hub.runtime.worker import WAKE, Worker
from crdtsync.hub.spec import Flow

log = logging.getLogger("crdtsync.hub")

POLL_SPACING = 0.5  # s at least between polls on demand
BURST = 400  # events from the inbox at a time
BURST_PAUSE = 9  # during a burst, times as long as applying them took
BURST_PAUSE_MAX = 2.0  # s
BURST_PROBE = 0.02  # s over which to measure how busy the receiver is
SCAN_STEP = 250  # records of a backfill at a time, so that streams get the lock in between


class Source:
    """The readers of one system.  Pausing any of its inbound flows pauses all, since they share their positions."""

    def __init__(self, pipeline: Pipeline, system: str) -> None:
        self._pipeline, self._system, self._rows = pipeline, pipeline.config.systems[system], pipeline.state.rows
        self._intake = Intake(pipeline, system)
        self._flows = [route.flow for route in self._intake.routes]
        with closing(new_connector(pipeline.config, system)) as connector:
            can = {method: connector.can(method) for method in ("stream", "poll", "scan")}
        self._scans = can["scan"]
        self._unstarted = {kind for kind in ("stream", "poll") if can[kind]}  # backfills wait for these
        self._preparing, self._ready = threading.Lock(), False
        self._polls = threading.Condition()
        self._poll_wanted, self._polled_from, self._poll_due = False, 0.0, 0.0
        jobs = {"stream": self._stream, "poll": self._poll, "scan": self._backfill, "inbox": self._drain}
        self.workers = {
            kind: Worker(pipeline, f"{kind}/{system}", partial(self._when_ready, job), system, self._flows)
            for kind, job in jobs.items()
            if self._flows and can.get(kind, True)
        }

    # -- for deliveries

    def has_baseline(self, flow: Flow) -> bool:
        """Whether the hub has seen what the system had when the flow began."""
        route = self._reader_of(flow)
        row = self._rows.get(state.BACKFILLS + route.flow.name)
        scanned = not (self._scans and route.flow.backfill) or (row or {}).get("complete") == route.fingerprint
        return self._ready and scanned and "stream" not in self._unstarted

    def take_fetched(self, flow: Flow, events: list[Event]) -> None:
        for event in events:
            event.current = True
        self._intake.apply(events, Origin("poll", time.time(), self._reader_of(flow).flow.name))

    def catch_up(self, flow: Flow, waiting: Worker) -> None:
        """Return after a complete poll that began after this call, if polls bring movements of the flow's entity."""
        poller = self.workers.get("poll")
        if poller is None or not any(other.movements and other.entity == flow.entity for other in self._flows):
            return
        with self._polls:
            asked, failures = time.monotonic(), poller.failures
            self._poll_wanted = True
            self._polls.notify_all()
            while self._polled_from < asked and not waiting.stopping and not waiting.paused:
                if poller.failures > failures or poller.state == "paused":
                    raise Unavailable(f"Stock is corrected only after reading the orders: {poller.error or 'paused'}")
                self._polls.wait(WAKE)

    def _reader_of(self, flow: Flow) -> Route:
        return next(
            route
            for route in self._intake.routes
            if route.links == self._pipeline.routes[flow.name].links and not route.flow.movements
        )

    # -- the jobs

    def _when_ready(self, job: Callable[[Worker], None], worker: Worker) -> None:
        with self._preparing:
            if not self._ready:
                self._prepare(worker)
        if self._ready:
            job(worker)

    def _prepare(self, worker: Worker) -> None:
        # Writes through the API come first: found beside an event, they would be dated now.
        while self._pipeline.merging and self._pipeline.unfollowed and not worker.stopping:
            worker.sleep(0.005)
        for route in self._intake.routes:
            flow = route.flow
            for _ in () if flow.movements else reconfiguration.convert_links(self._pipeline, route):
                if worker.stopping:
                    return
            complete = self._rows.get(state.BACKFILLS + flow.name, {}).get("complete")
            if self._scans and flow.backfill and complete != route.fingerprint:
                self._intake.filling.add(flow.name)
            elif flow.dry_run and not (self._scans and flow.backfill):
                log.warning("%s is a dry run without a backfill: the events that it reads are used up", flow.name)
        self._ready = not worker.stopping

    def _stream(self, worker: Worker) -> None:
        try:
            self._read("stream", worker, worker.connector.stream)
        finally:
            worker.disconnect()
        worker.sleep(0 if worker.paused else WAKE)

    def _poll(self, worker: Worker) -> None:
        with self._polls:
            now = time.monotonic()
            due = min(self._poll_due, self._polled_from + POLL_SPACING) if self._poll_wanted else self._poll_due
            if now < due and not worker.failures:
                self._polls.wait(min(WAKE, due - now))
                return
            self._poll_wanted = False
        if self._read("poll", worker, worker.connector.poll):
            with self._polls:
                self._polled_from, self._poll_due = now, time.monotonic() + self._system.poll_interval
                self._polls.notify_all()

    def _read(self, kind: str, worker: Worker, pages_from: Any) -> bool:
        """Apply the pages of a stream or a poll.  Returns whether they came to an end."""
        key = f"{state.POSITIONS}{self._system.name}/{kind}"
        position = self._rows.get(key)
        pages: Iterator[Page] = pages_from(position)
        try:
            for page in pages:
                if worker.stopping:
                    return False
                moved = page.position is not None and page.position != position
                if page.rescan:
                    log.warning(
                        "%s has lost changes, so its flows are backfilled again. That does not find deletions: run "
                        "`crdtsync hub reconcile --fix` afterwards.", self._system.name,
                    )  # fmt: skip
                    for route in self._intake.routes:
                        self._restart_backfill(route)
                if page.events or moved:
                    self._intake.apply(page.events, Origin(kind, time.time()), {key: page.position} if moved else None)
                    self._pipeline.state.node.sync()
                    position = self._rows.get(key) if moved else position  # a copy: the connector may reuse its own
                worker.succeeded()
                self._unstarted.discard(kind)
                if worker.paused:
                    return False
                if page.events:
                    worker.yield_to_critical()
        finally:
            getattr(pages, "close", lambda: None)()
        worker.succeeded()
        self._unstarted.discard(kind)
        return True

    def _drain(self, worker: Worker) -> None:
        with closing(queues.Reader(self._pipeline.state, queues.inbox(self._system.name))) as reader:
            while not worker.stopping:
                entries = reader.take(WAKE, BURST)
                if worker.paused:
                    return
                if entries:
                    started, receiving = time.monotonic(), self._pipeline.receiving_cpu
                    self._take([entry for _, entry in entries])
                    reader.done(entries)
                    worker.succeeded()
                    worker.yield_to_critical()
                    took = time.monotonic() - started
                    if took > BURST_PROBE / 4 and self._pipeline.receiving_cpu > receiving:
                        self._yield_to_receiver(worker, min(BURST_PAUSE * took, BURST_PAUSE_MAX))

    def _yield_to_receiver(self, worker: Worker, seconds: float) -> None:
        """Wait up to `seconds` while answering webhooks alone takes over half of a core.

        Such a burst cannot be applied as fast as it arrives.  Senders give up after seconds, but the inbox can wait.
        When it is full, the answers stop and it drains.
        """
        started, before, waited = time.monotonic(), self._pipeline.receiving_cpu, 0.0
        while waited < seconds and self._pipeline.receiving_cpu - before >= waited / 2 and not worker.stopping:
            worker.sleep(BURST_PROBE)
            waited = time.monotonic() - started

    def _take(self, entries: list[dict[str, Any]]) -> None:
        """Apply the inbox's entries, consecutive webhooks as one page."""
        pages: list[tuple[Origin, list[Event]]] = []
        for entry in entries:
            if entry.get("poll"):
                with self._polls:
                    self._poll_wanted = True
                    self._polls.notify_all()
            for route in self._intake.routes:
                if route.flow.name == entry.get("backfill"):
                    self._restart_backfill(route)
            if "events" not in entry:
                continue
            flow = entry.get("flow", "") if any(entry.get("flow") == flow.name for flow in self._flows) else ""
            origin = Origin("inbox", entry["received"], flow, entry.get("baseline", False), entry.get("replay", 0))
            events = queues.unseal_events(entry["events"], self._pipeline.cipher)
            for event in events:
                event.time = origin.received if event.time is None else event.time
            if (
                pages
                and not origin.attempts
                and pages[-1][0][2:] == origin[2:]
                and origin.received < pages[-1][0].received + 1
            ):
                pages[-1][1].extend(events)
            else:
                pages.append((origin, events))
        for origin, events in pages:
            self._intake.apply(events, origin)

    def _restart_backfill(self, route: Route) -> None:
        key = state.BACKFILLS + route.flow.name
        with self._pipeline.lock:
            row = {
                "id": state.unique_id(), "state": "running", "fingerprint": route.fingerprint, "position": None,
                "done": 0, "total": None, "started": time.time(), "finished": None,
                "complete": self._rows.get(key, {}).get("complete", ""),
            }  # fmt: skip
            self._rows.put(key, row)

    def _backfill(self, worker: Worker) -> None:
        for route in () if self._unstarted else self._intake.routes:
            row = self._rows.get(state.BACKFILLS + route.flow.name)
            if route.flow.backfill and (row is None or row["fingerprint"] != route.fingerprint):
                self._restart_backfill(route)
                return
            if row is not None and row["state"] == "running":
                self._scan(worker, route, row)
                return
        worker.disconnect()
        worker.sleep(WAKE / 4 if self._unstarted else WAKE)

    def _scan(self, worker: Worker, route: Route, row: dict[str, Any]) -> None:
        flow, key = route.flow, state.BACKFILLS + route.flow.name

        def store(events: list[Event], changes: dict[str, Any]) -> bool:
            with self._pipeline.lock:
                if worker.stopping or self._rows.get(key)["id"] != row["id"]:  # it was started again meanwhile
                    return False
                row.update(changes)
                self._intake.apply(events, Origin("scan", time.time(), flow.name, baseline=True), {key: row})
            worker.succeeded()
            return True

        for page in worker.connector.scan(flow, row["position"]):
            for start in range(0, max(len(page.events), 1), SCAN_STEP):
                events, last = page.events[start : start + SCAN_STEP], start + SCAN_STEP >= len(page.events)
                for event in events:
                    event.resource = flow.resource or event.resource
                changes = {
                    "done": row["done"] + len(events),
                    "total": row["total"] if page.total is None else page.total,
                }
                if not store(
                    events, changes | ({"position": page.position} if last and page.position is not None else {})
                ):
                    return
                worker.yield_to_critical()
            if worker.paused:
                return
        if store([], {"state": "done", "finished": time.time(), "total": row["done"], "complete": route.fingerprint}):
            self._intake.filling.discard(flow.name)
            log.info("%s: the backfill is complete (records: %d)", flow.name, row["done"])
