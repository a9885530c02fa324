"""The spans from a webhook to the merged record: `receive`, `process` and `merge`."""

from __future__ import annotations

import time
from collections.abc import Mapping

from opentelemetry.trace import Span, SpanKind

from crdtsync.hub import state
from crdtsync.hub.commit import queues
from crdtsync.hub.commit.work import Record, Work
from crdtsync.hub.connector import Event
from crdtsync.hub.merge.merger import Merger
from crdtsync.hub.spec import STORE, Flow
from crdtsync.hub.tracing import context
from crdtsync.hub.tracing.tracer import Tracer, context_of, fail, parse


class InboundSpans:
    def __init__(self, tracer: Tracer, flows: list[Flow]) -> None:
        self.tracer, self._entities = tracer, {flow.name: flow.entity for flow in flows}

    def request(self, system: str, headers: Mapping[str, str], events: list[Event]) -> RequestSpans:
        return RequestSpans(self.tracer, system, headers, events)

    def page(self, system: str, origin: str) -> PageSpans:
        return PageSpans(self.tracer, self._entities, system, origin)

    def merge(self, merger: Merger, work: Work, record: Record) -> None:
        """Merge a record, and store the context that its deliveries continue."""
        merged, version, started = record.merged, record.merged.version, time.time_ns()
        merger.merge(work, record)
        changed = merged.version != version
        # A service's write or a person's decision starts a trace here.  A backfill and a change of the rules do not.
        starts = changed and (record.resolved or (not record.correlation and record.edited is not None))
        if not (record.traces or starts):
            return
        others = [trace for trace in record.traces if context.sampled(trace)]
        parent = others.pop() if others else record.traces[-1] if record.traces else ""
        span = self.tracer.start(f"merge {record.entity}", SpanKind.INTERNAL, parent, others, started)
        if changed:
            merged.traces = context.extended(merged.traces, merged.version, [*others, context_of(span)])
        if span.is_recording():
            span.set_attributes({
                "crdtsync.entity": record.entity,
                "crdtsync.correlation_id": merged.correlation if changed else record.correlation,
                "crdtsync.outcome": "changed" if changed else "unchanged",
            } | ({} if parent else {"crdtsync.system": STORE}))  # fmt: skip
            for key, row in record.rows.items():
                if row and key.startswith(state.OPEN_CONFLICTS):
                    span.add_event("conflict", {"crdtsync.conflict.kind": row["kind"]})
        span.end()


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

    def __init__(self, tracer: Tracer, entities: dict[str, str], system: str, origin: str) -> None:
        self._tracer, self._entities, self._system, self._origin = tracer, entities, system, origin
        self._spans: list[Span] = []

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        for span in self._spans:
            if kind:
                fail(span, kind.__name__)
            span.end()

    def start(self, event: Event) -> str:
        """Returns the span's context."""
        parent = f"{event.traceparent} {event.tracestate}".strip()
        self._spans.append(self._tracer.start(f"process {self._system}", SpanKind.CONSUMER, parent))
        return context_of(self._spans[-1])

    def describe(self, event: Event, correlation: str, status: str, results: list[tuple[str, str]]) -> None:
        """Record what became of the event that was started last."""
        span = self._spans[-1]
        routine = (event.own or self._origin == "poll") and status not in ("applied", "quarantined")
        if not span.is_recording() or (routine and not event.traceparent):  # echoes, and the overlap of polls
            self._spans.pop()
            return
        flows = [flow for flow, _ in results if flow in self._entities]
        span.set_attributes({
            "crdtsync.system": self._system, "crdtsync.flow": ",".join(flows),
            "crdtsync.entity": ",".join(dict.fromkeys(self._entities[flow] for flow in flows)),
            "crdtsync.correlation_id": correlation, "crdtsync.origin": self._origin, "crdtsync.outcome": status,
        })  # fmt: skip
        for flow, outcome in results:
            if outcome == "quarantined":
                span.add_event("quarantined", {"crdtsync.flow": flow} if flow in flows else {})
                fail(span, "quarantined")
