"""What became of a page's events: the entries of the event log, and the statistics."""

from __future__ import annotations

import math
import time
from collections import Counter, defaultdict
from collections.abc import Sequence
from itertools import groupby
from operator import is_

import xxhash

from crdtsync.hub import codec, compiled
from crdtsync.hub.connectors import connector_class
from crdtsync.hub.inbound.arrivals import TEXT_MAX
from crdtsync.hub.logs.event_log import PAYLOAD_BYTES_MAX, Entry
from crdtsync.hub.pages import Arrival, Finding, Origin, Outcome
from crdtsync.hub.pipeline import Pipeline

RECORDS_MAX = 1000  # that one entry names
# Of the outcomes in several flows, the first in this order describes the event.
PRECEDENCE: tuple[Outcome, ...] = ("duplicate", "quarantined", "applied", "dry_run", "unchanged", "ignored", "filtered")


class Reporter:
    """Of one system."""

    def __init__(self, pipeline: Pipeline, system: str) -> None:
        self._pipeline, self._system, self._cipher = pipeline, system, pipeline.cipher_for(system)
        # A database has the payloads itself.
        self._keeps_payloads = not connector_class(pipeline.config.systems[system].type).marks_own_writes

    def log(self, origin: Origin, summaries: Sequence[Finding]) -> None:
        """Call it once the page is stored.  Backfills, polls' overlap and marked echoes would only fill the log."""
        if origin.baseline:
            logged = [summary for summary in summaries if summary.outcome == "quarantined"]
        elif origin.kind == "poll":
            logged = [summary for summary in summaries if summary.outcome in ("quarantined", "applied")]
        else:
            logged = [each for each in summaries if each.outcome != "unchanged" or not each.arrival.event.own]
        ids = [id for summary in summaries if (id := summary.arrival.event.id) and not summary.arrival.duplicate]
        self._pipeline.event_log.append(self._system, origin.received, self._entries(logged), ids)

    def _entries(self, summaries: list[Finding]) -> list[Entry]:
        if not compiled.AVAILABLE or self._cipher or self._keeps_payloads:
            return list(map(self._entry, summaries))
        plain_entry, checksum = compiled.native.plain_entry, xxhash.xxh3_64_hexdigest
        return [plain_entry(summary, codec.COMPILED, checksum, Entry) or self._entry(summary) for summary in summaries]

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
        return self._cipher.seal(packed, "events") if summary.records else None  # else no erasure would find it

    def measure(self, origin: Origin, summaries: Sequence[Finding], findings: Sequence[Finding]) -> None:
        stats, by_flow = self._pipeline.stats, defaultdict[str, list[Finding]](list)
        for finding in findings:
            by_flow[finding.flow.name if finding.flow else ""].append(finding)
        for flow, some in by_flow.items():
            counts = Counter([finding.outcome for finding in some])
            for outcome, number in counts.items():
                stats.count(flow, "in", outcome, number)
            if counts["applied"] and not origin.baseline and not origin.attempts:
                stats.latency(flow, "apply", [time.time() - origin.received], counts["applied"])
                if origin.kind != "poll":  # a poll's overlap brings old events
                    events = [finding.arrival.event for finding in some]
                    delays = [origin.received - each.time for each in events if each.time is not None and not each.own]
                    stats.latency(flow, "detect", delays)
        if unclaimed := sum(not each.by_flow() for each in summaries if each.outcome == "quarantined"):
            stats.count(self._system, "in", "quarantined", unclaimed)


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
