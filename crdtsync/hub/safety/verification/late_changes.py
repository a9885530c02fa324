"""Finds the records that were still due when a pass read their rows, although their versions are old.

A version tells when a record was merged.  But it reaches another node at any later time, and it enters or leaves a
subset with a change of another record.  So the pass lets the flow deliver what is due, and sees what that writes.
"""

from __future__ import annotations

from collections.abc import Callable

from crdtsync.hub.operations.comparison import KeySet
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import WAKE
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.tasks.steps import Steps

WAIT_MAX = 10.0  # s for the flow, which may be held up by a locked row or an absent site


class LateChanges:
    """Watches a flow's writes during one pass, until it is closed."""

    def __init__(self, pipeline: Pipeline, delivery: Delivery) -> None:
        self._clock, self._delivery, self._written = pipeline.clock, delivery, KeySet()
        self._is_behind = not delivery.first_copy.is_done
        delivery.on_written = self._note_written

    @classmethod
    def of(cls, pipeline: Pipeline, delivery: Delivery | None) -> LateChanges | None:
        """Return None if no change can be late, or if the flow delivers only at certain times."""
        if delivery is None or delivery.flow.schedule or delivery.flow.tier == "batch":
            return None
        return cls(pipeline, delivery) if delivery.flow.has_subset or not pipeline.layouts.standing.alone else None

    def _note_written(self, keys: list[str]) -> None:
        self._written.update(self._written.absent(keys))

    def await_flow(self, go_on: Callable[[], None]) -> Steps[bool]:
        """Return whether the flow has delivered all that is due now.  If it once has not, it is not awaited again."""
        moment, deadline = self._clock.time(), self._clock.monotonic() + WAIT_MAX
        while self._delivery.delivered_until <= moment and not self._is_behind:
            self._delivery.news.set()
            yield WAKE / 10
            go_on()
            self._is_behind = self._clock.monotonic() > deadline
        return not self._is_behind

    def was_written(self, key: str) -> bool:
        return not self._written.absent([key])

    def close(self) -> None:
        self._delivery.on_written = None
