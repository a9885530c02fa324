"""The spans of one flow's deliveries: `deliver` for each attempt at a record, and `batch` for a call with several."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from opentelemetry.trace import Span, SpanKind

from crdtsync.hub.connector import Result, Write
from crdtsync.hub.kit import codec
from crdtsync.hub.kit import trace_context as context
from crdtsync.hub.records.stored import read_traces
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.tracing.tracer import Tracer, context_of, fail
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

OUTCOMES = {"ok": "delivered", "retry": "retry", "stale": "stale", "rejected": "dead_letter"}


class DeliverySpans:
    """Only the flow's own task uses it."""

    def __init__(self, tracer: Tracer, store: State, flow: Flow) -> None:
        self._tracer, self._store, self._flow = tracer, store, flow
        self._attributes = {"crdtsync.system": flow.system, "crdtsync.flow": flow.name, "crdtsync.entity": flow.entity}
        self._spans: dict[str, Span] = {}  # by key, of the attempt that is under way
        self._headers: dict[str, str] = {}

    def start(self, keys: list[str], writes: list[Write], attempts: Counter[str], force: bool) -> None:
        """Start the spans of the writes that were planned for these keys, and give each write its context."""
        rows = self._store.rows.packed(state.merged_prefix(self._flow.entity), keys)
        histories = {key: history for key, row in zip(keys, rows, strict=True) if (history := read_traces(row))}
        pending = self._pending(histories)
        self._spans, self._headers = {}, {}
        for write in writes:
            # The record may have changed again since the write was planned.
            edits = [mark.context for mark in pending.pop(write.key, ()) if mark.version <= write.version]
            if not edits and not force:
                edits = [mark.context for mark in histories.get(write.key, ()) if mark.version == write.version][-1:]
            if edits:
                self._start(write, edits, attempts[write.key] + 1)
        self._advance({key: history[-1].version for key, history in pending.items() if history})  # nothing to write

    def _pending(self, histories: dict[str, list[context.TraceMark]]) -> dict[str, list[context.TraceMark]]:
        """The sampled edits that this flow has not delivered yet."""
        found = {key: [mark for mark in marks if context.sampled(mark.context)] for key, marks in histories.items()}
        keys = [key for key, history in found.items() if history]
        rows = self._store.logs.packed(state.TRACED, [state.digest(self._flow.name, key) for key in keys])
        delivered = {key: codec.unpack(row) if row else 0 for key, row in zip(keys, rows, strict=True)}
        return {key: [mark for mark in found[key] if mark.version > delivered[key]] for key in keys}

    def _advance(self, versions: dict[str, int]) -> None:
        keys = [state.TRACED + state.digest(self._flow.name, key) for key in versions]
        packed = list(map(codec.pack, versions.values()))
        for start in range(0, len(keys), 5000):
            self._store.logs.bucket.set_many(keys[start : start + 5000], packed[start : start + 5000])

    def _start(self, write: Write, edits: list[str], attempt: int) -> None:
        span = self._tracer.start(f"deliver {self._flow.name}", SpanKind.PRODUCER, edits[-1], edits[:-1])
        write.traceparent, _, write.tracestate = context_of(span).partition(" ")
        if not self._spans:  # so the first sampled write, if there is one
            self._headers = context.headers_of(write)
        if span.is_recording():
            span.set_attributes(
                {**self._attributes, "crdtsync.correlation_id": write.correlation, "crdtsync.attempt": attempt}
            )
            self._spans[write.key] = span

    @contextmanager
    def sending(self, size: int) -> Iterator[None]:
        """Around the call to the system.  If it raises, the attempt's spans end as failed, to be retried."""
        batch = []
        if size > 1 and self._spans:
            members = [context_of(span) for span in self._spans.values()]
            batch = [self._tracer.start(f"batch {self._flow.name}", SpanKind.CLIENT, members[0], members)]
            batch[0].set_attributes({**self._attributes, "crdtsync.batch.size": size})
        token = context.batch_headers.set(self._headers)
        try:
            yield
        except Exception as error:
            for span in (*self._spans.values(), *batch):
                _end(span, "retry", type(error.__cause__ or error).__name__)
            raise
        else:
            for span in batch:
                span.end()
        finally:
            context.batch_headers.reset(token)

    def end(self, writes: list[Write], results: list[Result]) -> None:
        delivered = {}
        for write, result in zip(writes, results, strict=True):
            if span := self._spans.get(write.key):
                _end(span, OUTCOMES[result.status], "" if result.status == "ok" else result.status)
                if result.status == "ok":
                    delivered[write.key] = write.version
        self._advance(delivered)


def _end(span: Span, outcome: str, error: str) -> None:
    span.set_attribute("crdtsync.outcome", outcome)
    if error:
        span.add_event(outcome)
        fail(span, error)
    span.end()
