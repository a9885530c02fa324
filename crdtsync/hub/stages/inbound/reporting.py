"""What became of a page's events: the entries of the event log, and the statistics."""

from __future__ import annotations

import logging
import math
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import groupby
from operator import is_

import xxhash

from crdtsync.hub.connectors import connector_class
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.mapping.pages import Arrival, Finding, Origin, Outcome
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.stages.inbound.arrivals import TEXT_MAX
from crdtsync.hub.stages.inbound.express import FlowCounts, Taken
from crdtsync.hub.stages.partitions.layout import personal_resources
from crdtsync.hub.store.logs.event_log import PAYLOAD_BYTES_MAX, Entry, EventLog
from crdtsync.hub.store.logs.stats import Stats
from crdtsync.hub.store.pii import Cipher
from crdtsync.hub.store.state import State

log = logging.getLogger("crdtsync.hub")

RECORDS_MAX = 1000  # that one entry names
RESOURCES_MAX = 100  # without a flow, that the log names
# Of the outcomes in several flows, the first in this order describes the event.
PRECEDENCE: tuple[Outcome, ...] = ("duplicate", "quarantined", "applied", "dry_run", "unchanged", "ignored", "filtered")


class Reporter:
    """Reports on the events of one system."""

    def __init__(self, config: HubConfig, store: State, stats: Stats, system: str, cipher: Cipher | None) -> None:
        self._clock, self._stats, self._system, self._cipher = store.clock, stats, system, cipher
        self.event_log = EventLog(store, config.hub.retention.event_ids)
        # A database has the payloads itself.
        self._keeps_payloads = not connector_class(config.systems[system].type).marks_own_writes
        self.logs_plainly = not self._keeps_payloads and self._cipher is None  # entries have a checksum, no payload
        self._erased_elsewhere = personal_resources(config, system)  # `forget` does not look in this log
        self._unclaimed: set[str] = set()  # resources without a flow that the log has named

    def log(self, origin: Origin, taken: Taken, summaries: Sequence[Finding]) -> None:
        """Call it once the page is stored.  `summaries` are of the events that the shortcut has left."""
        by_number = list(taken.entries) or [None] * len(summaries)
        for number, summary in zip(taken.left, summaries, strict=True):
            if _is_logged(origin, summary):
                by_number[number] = codec.pack(self._entry(summary))
        ids = [id for summary in summaries if (id := summary.arrival.event.id) and not summary.arrival.duplicate]
        entries = list(filter(None, by_number))
        self.event_log.append(self._system, origin.received, entries, ids)

    def _entry(self, summary: Finding) -> Entry:
        arrival, event = summary.arrival, summary.arrival.event
        try:
            packed = codec.pack(event.data)
        except (TypeError, ValueError):
            packed = b""
        kind = event.type or f"{event.resource}.{'delete' if event.deleted else 'change'}".lstrip(".")
        return Entry(
            event.id[:TEXT_MAX],
            kind[:TEXT_MAX],
            event.time if event.time is not None and math.isfinite(event.time) else arrival.origin.received,
            summary.outcome,
            "" if self._cipher else xxhash.xxh3_64_hexdigest(packed),
            arrival.correlation,
            summary.records[:RECORDS_MAX],
            self._payload(summary, packed) if self._keeps_payloads else None,
        )

    def _payload(self, summary: Finding, packed: bytes) -> bytes | str | None:
        if summary.arrival.event.erase or not 0 < len(packed) <= PAYLOAD_BYTES_MAX:
            return None
        if self._cipher is None:
            return packed
        if not self._erased_elsewhere.isdisjoint(("", summary.arrival.event.resource)):
            return None
        return self._cipher.seal(packed, "events") if summary.records else None  # else no erasure would find it

    def measure(self, origin: Origin, taken: Taken, summaries: Sequence[Finding], findings: Sequence[Finding]) -> None:
        for flow, outcomes, delays in (*taken.counts, *_counts_by_flow(origin, findings)):
            for outcome, number in outcomes.items():
                if number:
                    self._stats.count(flow, "in", outcome, number)
            if outcomes.get("applied") and not origin.baseline and not origin.attempts:
                self._stats.latency(flow, "apply", [self._clock.time() - origin.received], outcomes["applied"])
                if origin.kind != "poll":  # a poll's overlap brings old events
                    self._stats.latency(flow, "detect", delays)
        if summaries is not findings:
            self._measure_unclaimed([summary for summary in summaries if not summary.by_flow()])

    def _measure_unclaimed(self, summaries: list[Finding]) -> None:
        """Count the events that no flow takes under the system's name, and log each such resource once."""
        for outcome, number in Counter(summary.outcome for summary in summaries).items():
            self._stats.count(self._system, "in", outcome, number)
        resources = {each.arrival.event.resource[:TEXT_MAX] for each in summaries if each.outcome == "ignored"}
        for resource in sorted(resources - self._unclaimed)[: max(RESOURCES_MAX - len(self._unclaimed), 0)]:
            self._unclaimed.add(resource)
            log.warning(
                "%s: no inbound flow has the resource %r, so its events are ignored. If they are wanted, add a flow or "
                "correct its `resource`.",
                self._system,
                resource,
            )


def _is_logged(origin: Origin, summary: Finding) -> bool:
    """Backfills, polls' overlap and marked echoes would only fill the log."""
    if origin.baseline:
        return summary.outcome == "quarantined"
    if origin.kind == "poll":
        return summary.outcome in ("quarantined", "applied")
    return summary.outcome != "unchanged" or not summary.arrival.event.own


def _counts_by_flow(origin: Origin, findings: Sequence[Finding]) -> Iterator[FlowCounts]:
    for flow, some in grouped(findings, lambda finding: finding.flow.name if finding.flow else "").items():
        events = [finding.arrival.event for finding in some]
        delays = [origin.received - event.time for event in events if event.time is not None and not event.own]
        yield FlowCounts(flow, Counter([finding.outcome for finding in some]), delays)


def summarise(arrivals: Sequence[Arrival], findings: list[Finding]) -> list[Finding]:
    """One finding for each arrival, over all its flows.  `findings` are in the order of the arrivals."""
    if len(findings) == len(arrivals) and all(map(is_, [finding.arrival for finding in findings], arrivals)):
        return findings
    by_arrival = {arrival_id: tuple(some) for arrival_id, some in groupby(findings, lambda each: id(each.arrival))}
    return [_summary(arrival, by_arrival.get(id(arrival), ())) for arrival in arrivals]


def _summary(arrival: Arrival, parts: tuple[Finding, ...]) -> Finding:
    outcome: Outcome
    if parts:
        outcome = min((part.outcome for part in parts), key=PRECEDENCE.index)
    elif arrival.duplicate:
        outcome = "duplicate"
    else:
        outcome = "quarantined" if arrival.event.error else "ignored"
    return Finding(arrival, None, outcome, [name for part in parts for name in part.records], parts=parts)
