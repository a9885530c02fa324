"""The spans from a webhook to the merged record: `receive`, `process` and `merge`."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from typing import Self

from opentelemetry.trace import Span, SpanKind

from crdtsync.hub.connector import Event
from crdtsync.hub.kit import trace_context as context
from crdtsync.hub.mapping.pages import Arrival, Finding
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.spec import STORE
from crdtsync.hub.stages.merge.merger import Merger
from crdtsync.hub.stages.tracing.tracer import Tracer, context_of, fail, parse
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import queues


class InboundSpans:
    def __init__(self, tracer: Tracer) -> None:
        self.tracer = tracer

    def request(self, system: str, headers: Mapping[str, str], events: list[Event]) -> RequestSpans:
        return RequestSpans(self.tracer, system, headers, events)

    def page(self, system: str, arrivals: Sequence[Arrival]) -> PageSpans:
        """Start a span for each arrival, and give the arrival its context."""
        return PageSpans(self.tracer, system, arrivals)

    def merge(self, merger: Merger, work: Work, record: Record) -> None:
        """Merge a record, and store the context that its deliveries continue."""
        merged, cause, version, started = record.merged, record.cause, record.merged.version, time.time_ns()
        merger.merge(work, record)
        changed = merged.version != version
        # A service's write or a person's decision starts a trace here.  A backfill and a change of the rules do not.
        starts = changed and (cause.resolved or (not cause.correlation and record.edited is not None))
        if not (cause.traces or starts):
            return
        parent, others = _parent_and_links(cause.traces)
        span = self.tracer.start(f"merge {record.entity}", SpanKind.INTERNAL, parent, others, started)
        if changed:
            merged.traces = context.extended(merged.traces, merged.version, [*others, context_of(span)])
        if span.is_recording():
            _describe_merge(span, record, changed=changed, by_service=not parent)
        span.end()


def _parent_and_links(traces: list[str]) -> tuple[str, list[str]]:
    """The newest sampled edit is the parent, and the other sampled ones are links."""
    sampled = [trace for trace in traces if context.sampled(trace)]
    *links, parent = sampled or traces[-1:] or [""]
    return parent, links


def _describe_merge(span: Span, record: Record, *, changed: bool, by_service: bool) -> None:
    span.set_attribute("crdtsync.entity", record.entity)
    span.set_attribute("crdtsync.correlation_id", record.merged.correlation if changed else record.cause.correlation)
    span.set_attribute("crdtsync.outcome", "changed" if changed else "unchanged")
    if by_service:
        span.set_attribute("crdtsync.system", STORE)
    for key, row in record.rows.items():
        if row and key.startswith(state.OPEN_CONFLICTS):
            span.add_event("conflict", {"crdtsync.conflict.kind": row["kind"]})


class RequestSpans:
    """The `receive` span of a webhook, or one for each trace if its events bring their own contexts."""

    def __init__(self, tracer: Tracer, system: str, headers: Mapping[str, str], events: list[Event]) -> None:
        self._spans: dict[str, Span] = {}
        self._events: list[tuple[Event, Span]] = []
        request = f"{headers.get(context.PARENT, '')} {headers.get(context.STATE, '')}".strip()
        for event in events:
            own = f"{event.traceparent} {event.tracestate}".strip()
            parent = own if own != request and parse(own) else request
            if parent not in self._spans:
                links = [] if parent == request else [request]
                self._spans[parent] = tracer.start(f"receive {system}", SpanKind.SERVER, parent, links)
                self._spans[parent].set_attribute("crdtsync.system", system)
            self._events.append((event, self._spans[parent]))

    def packed(self) -> list[bytes]:
        """The events for the inbox, each with its span's context."""
        return [queues.pack_event(event, context_of(span)) for event, span in self._events]

    def end(self, status: int) -> None:
        for span in self._spans.values():
            span.set_attribute("http.response.status_code", status)
            if status >= 400:
                fail(span, str(status))
            span.end()


class PageSpans:
    """The `process` spans of a page's events.  As a context manager it ends them, once the page is stored."""

    def __init__(self, tracer: Tracer, system: str, arrivals: Sequence[Arrival]) -> None:
        self._system = system
        self._spans: list[Span] = []
        for arrival in arrivals:
            parent = f"{arrival.event.traceparent} {arrival.event.tracestate}".strip()
            span = tracer.start(f"process {system}", SpanKind.CONSUMER, parent)
            arrival.trace = context_of(span)
            self._spans.append(span)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        for span in self._spans:
            if kind:
                fail(span, kind.__name__)
            span.end()

    def describe(self, summaries: Sequence[Finding]) -> None:
        """Record what became of each event.  The spans of echoes and of the overlap of polls are dropped."""
        pairs, self._spans = list(zip(self._spans, summaries, strict=True)), []
        for span, summary in pairs:
            event, origin = summary.arrival.event, summary.arrival.origin
            routine = (event.own or origin.kind == "poll") and summary.outcome not in ("applied", "quarantined")
            if span.is_recording() and (event.traceparent or not routine):
                self._describe(span, summary)
                self._spans.append(span)

    def _describe(self, span: Span, summary: Finding) -> None:
        flows = [finding.flow for finding in summary.by_flow() if finding.flow]
        span.set_attributes(
            {
                "crdtsync.system": self._system,
                "crdtsync.flow": ",".join(flow.name for flow in flows),
                "crdtsync.entity": ",".join(dict.fromkeys(flow.entity for flow in flows)),
                "crdtsync.correlation_id": summary.arrival.correlation,
                "crdtsync.origin": summary.arrival.origin.kind,
                "crdtsync.outcome": summary.outcome,
            }
        )
        if summary.outcome == "quarantined":
            refusing = [each.flow.name for each in summary.by_flow() if each.flow and each.outcome == "quarantined"]
            for attributes in [{"crdtsync.flow": name} for name in refusing] or [{}]:
                span.add_event("quarantined", attributes)
            fail(span, "quarantined")
