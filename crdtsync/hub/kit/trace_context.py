"""W3C trace context as the hub stores and sends it.

A stored context is one string: the `traceparent`, then a space and the `tracestate` if there is one.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextvars import ContextVar
from typing import Any

from msgspec import Struct

from crdtsync.hub.connector import Event, Write

PARENT, STATE = "traceparent", "tracestate"
HISTORY_MAX = 8  # contexts that a record keeps for the links of coalesced edits

# The trace headers of the batch that this task is writing, for requests that carry several records.
batch_headers: ContextVar[Mapping[str, str] | None] = ContextVar("batch_headers", default=None)


class TraceMark(Struct, array_like=True):
    """The trace context of an edit, and the version of the record that it led to."""

    version: int
    context: str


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


def extended(marks: Sequence[TraceMark], version: int, contexts: list[str]) -> list[TraceMark]:
    """A record's marks, oldest first, with the contexts that led to a new version.  Only the last may be unsampled."""
    *earlier, last = [*marks, *(TraceMark(version, context) for context in contexts)]
    return [*(mark for mark in earlier if sampled(mark.context)), last][-HISTORY_MAX:]
