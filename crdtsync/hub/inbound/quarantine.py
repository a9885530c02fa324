"""Sets aside the events of one system that cannot be applied, as dead letters."""

from __future__ import annotations

import logging
import time

from crdtsync.hub import state
from crdtsync.hub.commit import dead_letters, queues
from crdtsync.hub.commit.work import Work
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event, Unavailable
from crdtsync.hub.mapping.validation import Invalid
from crdtsync.hub.runtime.pipeline import Pipeline

log = logging.getLogger("crdtsync.hub")

WARNINGS_PER_MINUTE = 20


class Quarantine:
    def __init__(self, pipeline: Pipeline, system: str) -> None:
        self._pipeline, self._system, self._cipher = pipeline, system, pipeline.cipher_for(system)
        self._id = "e" + state.digest(system)[:4]  # the start of this system's ids
        self._most = pipeline.config.hub.quarantine_max
        self._count = self._most  # an upper bound, which `check_room` corrects
        self._minute = self._warnings = 0

    def check_room(self) -> None:
        """Raises Unavailable while the quarantine is full.  The system's events then wait where they are."""
        if self._count >= self._most:
            self._count = sum(1 for _ in self._pipeline.state.bucket.keys(state.DEAD_LETTERS + self._id))
        if self._count >= self._most:
            raise Unavailable(
                f"{self._count:,} events of {self._system} are in quarantine, which reaches quarantine_max. See why "
                "with `crdtsync hub dlq list`, then replay or drop them."
            )

    def add(
        self, work: Work, route: Route | None, event: Event, error: Invalid, *,
        received: float, correlation: str, attempts: int, baseline: bool, trace: str,
    ) -> None:  # fmt: skip
        flow, reason = route.flow if route else None, self._pipeline.config.redact(str(error))[:2000]
        try:
            key = (route.mapper.key(event.data) if route and not route.flow.movements else None) or ""
        except Invalid:
            key = ""
        try:
            payload = queues.seal_events([queues.pack_event(event, trace)], self._cipher)
        except (TypeError, ValueError) as problem:
            payload, reason = None, f"{reason} The event cannot be kept for a replay: {problem}"
        content = ascii(event.id or (event.data, event.deleted, event.error))
        id = self._id + state.digest(flow and flow.name, content)[:15]
        if work.get(state.DEAD_LETTERS + id) is None:
            self._count += 1
            self._warn(f"{flow.name if flow else self._system}: quarantined an event as dead letter {id}: {reason}")
        work.early[state.DEAD_LETTERS + id] = dead_letters.letter(
            id, "event", self._system, flow, key=key, reason=reason, attempts=attempts + 1, time=received,
            correlation=correlation, waits_for=error.waits_for, payload=payload, baseline=baseline,
        )  # fmt: skip

    def _warn(self, message: str) -> None:
        minute = int(time.monotonic() // 60)
        self._minute, self._warnings = minute, self._warnings + 1 if minute == self._minute else 1
        if self._warnings <= WARNINGS_PER_MINUTE:
            more = " Further ones in this minute are not logged." * (self._warnings == WARNINGS_PER_MINUTE)
            log.warning("%s%s", message, more)
