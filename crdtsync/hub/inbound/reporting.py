"""What became of a page's events: the entries of the event log, and the statistics."""

from __future__ import annotations

import math
import time
from collections import Counter
from collections.abc import Sequence
from operator import is_

import xxhash

from crdtsync.hub import codec
from crdtsync.hub.connectors import connector_class
from crdtsync.hub.inbound.arrivals import TEXT_MAX
from crdtsync.hub.logs.event_log import PAYLOAD_BYTES_MAX, Entry
from crdtsync.hub.pages import Arrival, Finding, Origin, Outcome, Summary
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

    def summarise(self, arrivals: Sequence[Arrival], findings: list[Finding]) -> list[Summary]:
        """One for each arrival.  The findings are in the order of the arrivals."""
        if len(findings) == len(arrivals) and all(map(is_, [each.reading.arrival for each in findings], arrivals)):
            return [Summary(each.reading.arrival, [each], each.outcome, each.records) for each in findings]
        summaries, end = [], 0
        for arrival in arrivals:
            start = end
            while end < len(findings) and findings[end].reading.arrival is arrival:
                end += 1
            summaries.append(_summary(arrival, findings[start:end]))
        return summaries

    def log(self, origin: Origin, summaries: Sequence[Summary]) -> None:
        """Call it once the page is stored.  A backfill, and the overlap of polls, would only fill the log."""
        if origin.baseline:
            logged = [summary for summary in summaries if summary.outcome == "quarantined"]
        elif origin.kind == "poll":
            logged = [summary for summary in summaries if summary.outcome in ("quarantined", "applied")]
        else:
            logged = list(summaries)
        ids = [id for summary in summaries if (id := summary.arrival.event.id) and not summary.arrival.duplicate]
        self._pipeline.event_log.append(self._system, origin.received, list(map(self._entry, logged)), ids)

    def _entry(self, summary: Summary) -> Entry:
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

    def _payload(self, summary: Summary, packed: bytes) -> bytes | str | None:
        if summary.arrival.event.erase or not 0 < len(packed) <= PAYLOAD_BYTES_MAX:
            return None
        if self._cipher is None:
            return packed
        return self._cipher.seal(packed, "events") if summary.records else None  # else no erasure would find it

    def measure(self, origin: Origin, summaries: Sequence[Summary], findings: Sequence[Finding]) -> None:
        stats = self._pipeline.stats
        counts = Counter([(finding.reading.flow.name, finding.outcome) for finding in findings])
        unclaimed = (summary for summary in summaries if not summary.findings)
        counts.update((self._system, summary.outcome) for summary in unclaimed if summary.outcome == "quarantined")
        for (flow, outcome), number in counts.items():
            stats.count(flow, "in", outcome, number)
            if outcome == "applied" and not origin.baseline and not origin.attempts:
                stats.latency(flow, "apply", [time.time() - origin.received], number)
                if origin.kind != "poll":  # a poll's overlap brings old events
                    events = [each.reading.arrival.event for each in findings if each.reading.flow.name == flow]
                    delays = [origin.received - each.time for each in events if each.time is not None and not each.own]
                    stats.latency(flow, "detect", delays)


def _summary(arrival: Arrival, findings: list[Finding]) -> Summary:
    outcome: Outcome
    if findings:
        outcome = min((finding.outcome for finding in findings), key=PRECEDENCE.index)
    elif arrival.duplicate:
        outcome = "duplicate"
    else:
        outcome = "quarantined" if arrival.event.error else "ignored"
    return Summary(arrival, findings, outcome, [name for finding in findings for name in finding.records])
