"""W3C trace context as the hub stores and sends it.

A stored context is one string: the `traceparent`, then a space and the `tracestate` if there is one.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextvars import ContextVar
from typing import Any

from crdtsync.hub.connector import Event, Write

PARENT, STATE = "traceparent", "tracestate"
HISTORY_MAX = 8  # contexts that a record keeps for the links of coalesced edits

History = list[list[Any]]  # [version of the record, context], oldest first

# The trace headers of the batch that this thread is writing, for requests that carry several records.
batch_headers: ContextVar[Mapping[str, str] | None] = ContextVar("batch_headers", default=None)


def extract(event: Event, carrier: Mapping[str, Any]) -> None:
    """Copy the context from headers or CloudEvent attributes, unless the event has one.  The tracer validates it."""
    if PARENT in carrier and not event.traceparent:
        event.traceparent, event.tracestate = str(carrier[PARENT]), str(carrier.get(STATE) or "")


def headers_of(write: Write) -> dict[str, str]:
    """The trace headers of a write's message; none if it is not traced."""
    if not write.traceparent:
        return {}
    return {PARENT: write.traceparent, STATE: write.tracestate} if write.tracestate else {PARENT: write.traceparent}


def sampled(context: str) -> bool:
    return bool(int(context[53:55], 16) & 1)


def extended(history: Sequence[list[Any]], version: int, contexts: list[str]) -> History:
    """A record's history with the contexts that led to a new version.  Only the last may be unsampled."""
    entries: History = [*history, *([version, context] for context in contexts)]
    return [*(entry for entry in entries[:-1] if sampled(entry[1])), entries[-1]][-HISTORY_MAX:]
