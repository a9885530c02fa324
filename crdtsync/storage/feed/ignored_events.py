"""The local events that one consumer passes over, and the rows that it must report in their place.

An ignored event can be all that is left of a write that the consumer has yet to report: a checkpoint keeps only a row's
last event, and the deletion log only an object's. Such a row is reported when the consumer reaches the ignored event.
The rest of the batch stays ignored, or a consumer that answers each change with a batch would never finish.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterable
from typing import NamedTuple

SPANS_MAX = 10_000  # runs of batches that a consumer remembers to ignore; it reports older ones
UNREAD_ROWS_MAX = 100_000  # rows that it remembers to report in their place


class Span(NamedTuple):
    """The consecutive events of one or more batches."""

    actor: int  # id
    first: int
    last: int
    unread_rows: list[bytes]  # keys of the rows for whose unread writes these events stand


class IgnoredEvents:
    """The spans that a consumer has yet to pass, oldest first. The store's lock guards it."""

    def __init__(self) -> None:
        self._spans: deque[Span] = deque()
        self._unread_count = 0

    @property
    def latest(self) -> Span | None:
        """The span that was added last, unless the consumer has passed it."""
        return self._spans[-1] if self._spans else None

    def add(self, span: Span) -> None:
        """Ignore the events of a batch. It extends the latest span if it follows it, and neither has unread rows."""
        latest = self.latest
        if latest and (latest.actor, latest.last + 1) == span[:2] and not (latest.unread_rows or span.unread_rows):
            self._spans[-1] = latest._replace(last=span.last)
            return
        self._spans.append(span)
        self._unread_count += len(span.unread_rows)
        self._enforce_limits()

    def add_unread_rows(self, rows: Iterable[tuple[Span, bytes]]) -> None:
        """Report each row key in the place of its span, which comes from `span_of`."""
        for span, rowkey in rows:
            span.unread_rows.append(rowkey)
            self._unread_count += 1
        self._enforce_limits()

    def span_of(self, actor: int, seq: int) -> Span | None:
        """Return the span that has an event. It may miss a span that came out of order, at the cost of a report."""
        at = bisect_right(self._spans, (actor, seq), key=lambda span: (span.actor, span.first))
        span = self._spans[at - 1] if at else None
        return span if span is not None and span.actor == actor and span.first <= seq <= span.last else None

    def first_unpassed(self, position: Callable[[int], int]) -> Span | None:
        """Forget the oldest spans that end at or before `position(actor id)`, and return the next one."""
        while self._spans and self._spans[0].last <= position(self._spans[0].actor):
            self._unread_count -= len(self._spans.popleft().unread_rows)
        return self._spans[0] if self._spans else None

    def clear(self) -> None:
        """Ignore nothing any more. This is the safe way to forget an unread row: a later span may also hide it."""
        self._spans.clear()
        self._unread_count = 0

    def _enforce_limits(self) -> None:
        """Forget the oldest span if there are too many, and all of them if an unread row has to go."""
        if len(self._spans) > SPANS_MAX:
            oldest = self._spans.popleft()
            if oldest.unread_rows:
                self.clear()
        if self._unread_count > UNREAD_ROWS_MAX:
            self.clear()
