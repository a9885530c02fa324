"""Starts spans from stored contexts, and exports them in the background from a bounded queue.

The hub has a provider of its own, so it neither needs nor changes the global one of a program that embeds it.
"""

from __future__ import annotations

import os
import random
import re
import threading
from collections.abc import Iterable

from opentelemetry import trace
from opentelemetry.context import Context
from opentelemetry.sdk.resources import OTELResourceDetector, Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExporter
from opentelemetry.sdk.trace.sampling import DEFAULT_ON, ParentBased
from opentelemetry.trace import Link, NonRecordingSpan, Span, SpanContext, SpanKind, StatusCode, TraceFlags, TraceState

from crdtsync.errors import ConfigError
from crdtsync.hub.config.tracing import Destination
from crdtsync.version import __version__

QUEUE_SIZE = 16_384  # spans; the SDK's default is smaller than a few pages of events
FLUSH_SECONDS = 3  # that stopping waits for the collector
STATE_MAX = 512
TRACEPARENT = re.compile(r"(?:00|(?!ff|00)([0-9a-f]{2}))-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})(?(1)(?:-.*)?)")
UNSAMPLED = re.compile(r"00-(?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-0[02]")
STATE_MEMBER = re.compile(r"[a-z][a-z0-9_*/-]{0,240}(@[a-z][a-z0-9_*/-]{0,13})?=[ -+\--<>-~]{1,256}")


class Unsampled(NonRecordingSpan):
    """A span that only passes a context on.  It costs a fraction of one from the SDK."""

    def __init__(self, context: str) -> None:
        super().__init__(trace.INVALID_SPAN_CONTEXT)
        self.stored = context


class Tracer:
    """Raises ValueError or OSError for OTEL_* variables that the SDK cannot use."""

    def __init__(self, destination: Destination, ratio: float | None, node: str) -> None:
        ours = {"service.name": "crdtsync", "service.version": __version__, "service.instance.id": node}
        resource = Resource.create(ours).merge(OTELResourceDetector().detect())
        # `start` applies a ratio from the hub file.  Without one, the SDK takes its sampler from the variables.
        self._provider = TracerProvider(None if ratio is None else DEFAULT_ON, resource, shutdown_on_exit=False)
        self._ratio, self._random = 1 if ratio is None else ratio, random.Random()
        self._follows_parent = isinstance(self._provider.sampler, ParentBased)
        self._tracer = self._provider.get_tracer("crdtsync.hub", __version__)
        self._exporter = _exporter(destination)

    def open(self) -> None:
        """Start the thread that exports.  Raises ConfigError."""
        size = None if os.environ.get("OTEL_BSP_MAX_QUEUE_SIZE") else QUEUE_SIZE
        try:
            self._provider.add_span_processor(BatchSpanProcessor(self._exporter, max_queue_size=size))
        except ValueError as error:
            raise ConfigError(f"Cannot start tracing: {error}", hint="Check the OTEL_BSP_* variables.") from None

    def start(
        self, name: str, kind: SpanKind, parent: str, links: Iterable[str] = (), start_time: int | None = None
    ) -> Span:
        """A span under a stored context.  With an empty or invalid one it starts a trace."""
        if self._follows_parent and UNSAMPLED.fullmatch(parent):
            return Unsampled(parent)
        found = parse(parent)
        if found is None and self._random.random() >= self._ratio:
            bits = self._random.getrandbits
            return Unsampled(f"00-{bits(128) | 1:032x}-{bits(64) | 1:016x}-00")
        context = Context() if found is None else trace.set_span_in_context(NonRecordingSpan(found), Context())
        linked = [Link(other) for other in map(parse, links) if other]
        return self._tracer.start_span(name, context, kind, links=linked, start_time=start_time)

    def close(self) -> None:
        """Export what is queued, within `FLUSH_SECONDS`."""
        flushing = threading.Thread(target=self._provider.shutdown, name="hub tracing", daemon=True)
        flushing.start()
        flushing.join(FLUSH_SECONDS)
        if flushing.is_alive():
            self._exporter.shutdown()  # ends its retries


def _exporter(destination: Destination) -> SpanExporter:
    if destination.protocol == "grpc":
        from opentelemetry.exporter.otlp.proto.grpc.trace_exporter import OTLPSpanExporter as GrpcExporter

        return GrpcExporter(destination.url, insecure=destination.url.lower().startswith("http:"))
    from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter

    return OTLPSpanExporter(destination.url)


def parse(context: str) -> SpanContext | None:
    """None unless the `traceparent` is valid.  An invalid `tracestate` is left out, before the SDK would log it."""
    parent, _, state = context.partition(" ")
    if not (match := TRACEPARENT.fullmatch(parent)):
        return None
    members = [member.strip() for member in state.split(",") if member.strip()] if len(state) <= STATE_MAX else []
    valid = 0 < len(members) <= 32 and all(map(STATE_MEMBER.fullmatch, members))
    vendors = TraceState.from_header(members) if valid else trace.DEFAULT_TRACE_STATE
    found = SpanContext(int(match[2], 16), int(match[3], 16), True, TraceFlags(int(match[4], 16)), vendors)
    return found if found.is_valid else None


def context_of(span: Span) -> str:
    """The stored form of a span's context."""
    if type(span) is Unsampled:
        return span.stored
    found = span.get_span_context()
    parent = f"00-{found.trace_id:032x}-{found.span_id:016x}-{found.trace_flags:02x}"
    return f"{parent} {found.trace_state.to_header()}" if found.trace_state else parent


def fail(span: Span, kind: str) -> None:
    """Mark a span as failed.  It gets no reason, because reasons quote keys and values."""
    span.set_attribute("error.type", kind)
    span.set_status(StatusCode.ERROR, kind)
