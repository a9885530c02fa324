"""Applies a system's events: deduplicate, filter, map, validate, and record in the sync state."""

from __future__ import annotations

import dataclasses
import math
import time
from collections import Counter
from contextlib import nullcontext
from typing import Any, NamedTuple

import xxhash

from crdtsync.hub import codec, state
from crdtsync.hub.commit.event_log import PAYLOAD_BYTES_MAX, Entry
from crdtsync.hub.commit.work import REFUSED, Arrival, Work
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event
from crdtsync.hub.connectors import connector_class
from crdtsync.hub.edits.movements import MovementReader
from crdtsync.hub.edits.records import RecordReader
from crdtsync.hub.inbound.quarantine import Quarantine
from crdtsync.hub.mapping.validation import Invalid, Validator
from crdtsync.hub.runtime.pipeline import Pipeline

EVENTS_AT_ONCE = 1000  # under the pipeline's lock
CLOCK_AHEAD_MAX = 300  # s.  An edit dated far in the future would win against every later one
TEXT_MAX = 256  # of an id, a type or a correlation id in the log
OUTCOMES = ("quarantined", "applied", "dry_run", "unchanged", "ignored", "filtered")  # the first describes an event


class Origin(NamedTuple):
    """How a page of events came in."""

    kind: str  # "stream", "poll", "scan" or "inbox"
    received: float
    flow: str = ""  # only this flow takes them
    baseline: bool = False
    attempts: int = 0  # of a replayed dead letter


class Intake:
    """The inbound side of one system.  Any thread may call."""

    def __init__(self, pipeline: Pipeline, system: str) -> None:
        config = pipeline.config
        self._pipeline, self._system, self._cipher = pipeline, system, pipeline.cipher_for(system)
        self.routes = [
            route for route in pipeline.routes.values() if route.flow.system == system and route.flow.inbound
        ]
        self._readers = {route.flow.name: _reader(pipeline, route) for route in self.routes}
        self._set_aside = Quarantine(pipeline, system)
        self.filling: set[str] = set()  # flows whose backfill is under way for the first time; see `Arrival`
        self._replayable = connector_class(config.systems[system].type).marks_own_writes  # a database has the payloads

    def apply(self, events: list[Event], origin: Origin, rows: dict[str, Any] | None = None) -> None:
        """Store the effects of the events, and with the last of them `rows`, such as a position.  It does not sync."""
        if events and not origin.attempts:
            self._set_aside.check_room()
        for start in range(0, max(len(events), 1), EVENTS_AT_ONCE):
            some, last = events[start : start + EVENTS_AT_ONCE], start + EVENTS_AT_ONCE >= len(events)
            try:
                with self._pipeline.lock:  # the log too, so that an erasure cannot come before its entries
                    self._apply(some, origin, rows if last else None)
            except REFUSED:
                for event in some:
                    try:
                        self._apply([event], origin, None)
                    except REFUSED as error:
                        refused = dataclasses.replace(event, error=f"The store refuses the record: {error.message}")
                        self._apply([refused], origin, None)
                self._apply([], origin, rows if last else None)

    def _apply(self, events: list[Event], origin: Origin, rows: dict[str, Any] | None) -> None:
        pipeline, page = self._pipeline, state.unique_id()[5:]
        routes = [route for route in self.routes if origin.flow in ("", route.flow.name)]
        by_resource = {
            resource: [route for route in routes if route.flow.resource in ("", resource)]
            for resource in {event.resource for event in events}
        }
        outcomes: list[tuple[str, str]] = []
        entries: list[Entry] = []
        ids: dict[str, None] = {}
        spans = pipeline.spans.page(self._system, origin.kind) if pipeline.spans and not origin.baseline else None
        with spans or nullcontext(), pipeline.work() as work:
            for route in routes:
                if isinstance(reader := self._readers[route.flow.name], RecordReader):
                    reader.prefetch(work, [event for event in events if route.flow.resource in ("", event.resource)])
            seen = pipeline.event_log.seen(self._system, [e.id for e in events if e.id and not origin.attempts])
            for number, event in enumerate(events):
                correlation = (event.correlation or event.id)[:TEXT_MAX] or f"{page}-{number}"
                takers = by_resource[event.resource]
                records: list[str] = []
                trace = spans.start(event) if spans else ""
                if event.id and not origin.attempts and (event.id in ids or event.id in seen):
                    results = [(route.flow.name, "duplicate") for route in takers]
                    status = "duplicate"
                else:
                    results = self._dispatch(work, takers, event, origin, correlation, trace, records)
                    status = results[0][1] if len(results) == 1 else _status(results)
                    if event.id:
                        ids[event.id] = None
                outcomes += results
                if spans:
                    spans.describe(event, correlation, status, results)
                if status == "quarantined" or not (origin.baseline or (origin.kind == "poll" and status != "applied")):
                    entries.append(self._entry(event, origin, status, correlation, records))
            work.late |= rows or {}
        pipeline.event_log.append(self._system, origin.received, entries, list(ids))
        self._measure(events, origin, Counter(outcomes))

    def _dispatch(
        self, work: Work, routes: list[Route], event: Event, origin: Origin, correlation: str, trace: str,
        records: list[str],
    ) -> list[tuple[str, str]]:  # fmt: skip
        """(flow, outcome) for each flow that takes the event.  The records that it concerns are added to `records`."""
        if event.error:
            self._quarantine(
                work, routes[0] if len(routes) == 1 else None, event, origin, correlation, trace, Invalid(event.error)
            )
            return [(route.flow.name, "quarantined") for route in routes] or [(self._system, "quarantined")]
        when = origin.received if event.time is None else event.time
        version = when if event.version is None else event.version
        if not 0 < when <= origin.received + CLOCK_AHEAD_MAX:
            when = origin.received
            version = when if event.version is None else version
        results = []
        for route in routes:
            name = route.flow.name
            arrival = Arrival(when, version, correlation, origin.received, origin.baseline, name in self.filling, trace)
            try:
                outcome, touched = self._readers[name].apply(work, event, arrival)
            except Invalid as error:
                self._quarantine(work, route, event, origin, correlation, trace, error)
                outcome, touched = "quarantined", []
            records += touched
            results.append((name, outcome))
        return results

    def _quarantine(
        self,
        work: Work,
        route: Route | None,
        event: Event,
        origin: Origin,
        correlation: str,
        trace: str,
        error: Invalid,
    ) -> None:
        self._set_aside.add(
            work, route, event, error,
            received=origin.received, correlation=correlation, attempts=origin.attempts, baseline=origin.baseline,
            trace=trace,
        )  # fmt: skip

    def _entry(self, event: Event, origin: Origin, status: str, correlation: str, records: list[str]) -> Entry:
        try:
            packed = codec.pack(event.data)
        except (TypeError, ValueError):
            packed = b""
        payload: bytes | str | None = None
        unwanted = event.erase or (self._cipher and not records)  # no erasure would find it
        if not self._replayable and 0 < len(packed) <= PAYLOAD_BYTES_MAX and not unwanted:
            payload = self._cipher.seal(packed, "events") if self._cipher else packed
        kind = event.type or f"{event.resource}.{'delete' if event.deleted else 'change'}".lstrip(".")
        checksum = "" if self._cipher else xxhash.xxh3_64_hexdigest(packed)
        when = event.time if event.time is not None and math.isfinite(event.time) else origin.received
        return Entry(event.id[:TEXT_MAX], kind[:TEXT_MAX], when, status, checksum, correlation, records[:1000], payload)

    def _measure(self, events: list[Event], origin: Origin, outcomes: Counter[tuple[str, str]]) -> None:
        stats = self._pipeline.stats
        for (flow, outcome), number in outcomes.items():
            stats.count(flow, "in", outcome, number)
            if outcome == "applied" and not origin.baseline and not origin.attempts:
                stats.latency(flow, "apply", [time.time() - origin.received], number)
                resource = self._pipeline.routes[flow].flow.resource
                if origin.kind != "poll":  # a poll's overlap brings old events
                    times = (
                        e.time for e in events if e.time is not None and resource in ("", e.resource) and not e.own
                    )
                    stats.latency(flow, "detect", (origin.received - at for at in times))


def _status(results: list[tuple[str, str]]) -> str:
    return min((outcome for _, outcome in results), key=OUTCOMES.index, default="ignored")


def _reader(pipeline: Pipeline, route: Route) -> RecordReader | MovementReader:
    config = pipeline.config
    if route.flow.movements:
        return MovementReader(route, route.flow.movements, config.hub.retention.movements)
    return RecordReader(route, Validator(config.entities[route.flow.entity], config.folder), pipeline)
