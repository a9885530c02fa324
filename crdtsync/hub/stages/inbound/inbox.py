"""Takes a system's stored webhooks, replayed events and requests from its inbox."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from typing import Any

from msgspec.structs import replace

from crdtsync.hub.connector import Event
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.connector_faults import check_events
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.stages.core.signals import Backpressure
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.stages.inbound.backfills import Backfills
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.stages.inbound.rereads import confirm_deletions
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.pii import Cipher
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.steps import Signal, Steps

BURST = 400  # events from the inbox at a time
BURST_PAUSE = 9  # during a burst, times as long as applying them took
BURST_PAUSE_MAX = 2.0  # s
BURST_PROBE = 0.02  # s over which to measure how busy the receiver is
PAGE_BYTES = 8 << 20  # of the events that are unpacked at one time
PAGE_SECONDS = 1.0  # webhooks that were received within this time can share a page


class InboxReader:
    def __init__(
        self, store: State, cipher: Cipher | None, intake: Intake, backfills: Backfills, read_now: Callable[[], None]
    ) -> None:
        self._store, self._cipher = store, cipher
        self._intake, self._backfills, self._read_now = intake, backfills, read_now
        self._routes = {route.flow.name: route for route in intake.routes}

    def drain(self, worker: Worker) -> Steps[None]:
        backpressure, arrived = worker.context.backpressure, Signal()
        with closing(queues.Reader(self._store, queues.inbox(worker.system), arrived)) as reader:
            while not worker.stopping:
                arrived.clear()
                entries = reader.take(BURST)
                if worker.paused:
                    return
                if entries:
                    started, receiving = worker.clock.monotonic(), backpressure.receiving_cpu
                    self._take(worker, [entry for _, entry in entries])
                    reader.done(entries)
                    worker.succeeded()
                    yield from worker.yield_to_critical()
                    took = worker.clock.monotonic() - started
                    if took > BURST_PROBE / 4 and backpressure.receiving_cpu > receiving:
                        yield from yield_to_receiver(backpressure, worker, min(BURST_PAUSE * took, BURST_PAUSE_MAX))
                if entries:
                    yield 0
                else:
                    yield from worker.rest(arrived)

    def _take(self, worker: Worker, entries: list[dict[str, Any]]) -> None:
        """Apply the inbox's entries, consecutive webhooks as one page."""
        pages: list[tuple[Origin, list[Event]]] = []
        size = 0
        for entry in entries:
            if entry.get("poll"):
                self._read_now()
            if entry.get("backfill") in self._routes:
                self._backfills.restart(self._routes[entry["backfill"]])
            if "events" in entry:
                origin, events = self._events_of(entry)
                if pages and _continues(pages[-1][0], origin):
                    pages[-1][1].extend(events)
                else:
                    pages.append((origin, events))
                size += len(codec.pack([event.data for event in events]))
            if size > PAGE_BYTES:
                self._apply(worker, pages)
                pages, size = [], 0
        self._apply(worker, pages)

    def _apply(self, worker: Worker, pages: list[tuple[Origin, list[Event]]]) -> None:
        for origin, events in pages:
            if worker.connector.can("complete_webhooks"):
                events = worker.connector.complete_webhooks(events)
                check_events(events, "complete_webhooks")
            events = confirm_deletions(events, worker.connector, worker.flows)
            if not (origin.attempts or origin.baseline):
                events = self._intake.screen(events)
            self._intake.apply(events, origin)

    def _events_of(self, entry: dict[str, Any]) -> tuple[Origin, list[Event]]:
        flow = entry["flow"] if entry.get("flow") in self._routes else ""
        origin = Origin("inbox", entry["received"], flow, entry.get("baseline", False), entry.get("replay", 0))
        events = queues.unseal_events(self._store, entry["events"], self._cipher)
        for event in events:
            event.time = origin.received if event.time is None else event.time
        return origin, events


def _continues(page: Origin, entry: Origin) -> bool:
    """Whether an entry's events can join a page."""
    alike = replace(entry, received=page.received) == page
    return alike and not entry.attempts and entry.received < page.received + PAGE_SECONDS


def yield_to_receiver(backpressure: Backpressure, worker: Worker, seconds: float) -> Steps[None]:
    """Wait up to `seconds` while answering webhooks alone takes over half of a core.

    Such a burst cannot be applied as fast as it arrives.  Senders give up after seconds, but the inbox can wait.  When
    it is full, the answers stop and it drains.
    """
    started, before, waited = worker.clock.monotonic(), backpressure.receiving_cpu, 0.0
    while waited < seconds and backpressure.receiving_cpu - before >= waited / 2 and not worker.stopping:
        yield BURST_PROBE
        waited = worker.clock.monotonic() - started
