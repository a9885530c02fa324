"""Notes what a system's log has missed, and holds back a burst of deletions.  `verification/` acts on both."""

from __future__ import annotations

import logging
import time
from collections import deque
from collections.abc import Collection, Sequence

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event, Gap
from crdtsync.hub.logs import heartbeats, verifications
from crdtsync.hub.merge import flow_conflicts
from crdtsync.hub.pipeline import Pipeline
from crdtsync.hub.spec import Flow

log = logging.getLogger("crdtsync.hub")

BRAKE_SECONDS = 60  # over which `explicit_deletes_max` counts
FAILING_SECONDS_MAX = 60  # for which writes wait for a stream that fails, or after a gap for a verification that does


class Gaps:
    """Of the inbound flows of one system.  `verified` names those that can be verified."""

    def __init__(self, pipeline: Pipeline, routes: Sequence[Route], verified: Collection[str]) -> None:
        self._pipeline, self._store, self.verified = pipeline, pipeline.state, verified
        self._flows = [route.flow for route in routes]
        self._brakes = [_Brake(flow) for flow in self._flows if flow.explicit_deletes_max and flow.name in verified]
        self._started = time.time()
        self._watched: dict[str, float] = {}  # by resource, when it last had an event; see `quiet_for`

    def note(self, gap: Gap, *, is_backfilled: bool, read_until: float) -> None:
        """Call it before the position after the gap is stored.

        `is_backfilled`: the other flows are read again.  `read_until`: the time up to which the stream has come.
        """
        reason = self._pipeline.config.redact(gap.reason)
        for flow in self._flows_of(gap.resource):
            if flow.name in self.verified:
                log.warning("%s is verified at once. %s", flow.name, reason)
                self._open(flow, gap.kind, reason, at_takeover=self._is_at_takeover(flow, gap, read_until))
            elif not (is_backfilled or flow.dry_run):
                flow_conflicts.open_about_gap(self._store, flow, reason)

    def _is_at_takeover(self, flow: Flow, gap: Gap, read_until: float) -> bool:
        """Whether the log is gone for a time in which another node may have run the system."""
        if gap.resource or gap.kind not in ("lost", "failover") or read_until >= self._started:
            return False
        return bool(heartbeats.standbys(self._store, self._pipeline.config.systems[flow.system]))

    def holds_writes(self, route: Route) -> bool:
        """Whether a flow has a gap in its log, which may hide edits, and a verification is about to look for them."""
        gap = verifications.open_gap(self._store, route.flow.name)
        if gap is None or gap.kinds == ["held"]:
            return False
        report = verifications.load_report(self._store, route.flow.name, route.fingerprint)
        if report is None:
            return True
        if report.error and time.time() > gap.since + FAILING_SECONDS_MAX:
            return False
        return report.question is None or report.question.gap != gap.id

    def _flows_of(self, resource: str) -> list[Flow]:
        return [flow for flow in self._flows if not resource or flow.resource in ("", resource)]

    def _hold(self, braked: Flow) -> None:
        """No flow of the resource gets the deletions, so each has to find them."""
        reason = f"{braked.system} has deleted more than {braked.explicit_deletes_max:,} records in a minute."
        for flow in self._flows_of(braked.resource):
            if flow.name in self.verified:
                self._open(flow, "held", reason)
            elif flow.deletes and not flow.dry_run:
                flow_conflicts.open_about_gap(self._store, flow, reason)

    def _open(self, flow: Flow, kind: verifications.GapKind, reason: str, *, at_takeover: bool = False) -> None:
        with self._pipeline.lock:
            self._watched[flow.resource] = time.monotonic()
            verifications.note_gap(self._store, flow.name, kind, reason, at_takeover=at_takeover)

    def screen(self, events: list[Event]) -> list[Event]:
        """The events without the deletions that are held back."""
        if not (self._brakes or self._watched):
            return events
        with self._pipeline.lock:
            for brake in self._brakes:
                if brake.holds(events):
                    self._hold(brake.flow)
                    events = [event for event in events if not brake.is_deletion(event)]
            touched = {"", *(event.resource for event in events)}
            self._watched |= dict.fromkeys(touched & self._watched.keys(), time.monotonic())
        return events

    def quiet_for(self, flow: Flow) -> float:
        """Seconds since the flow's resource last had an event or a gap, counted from the first call at the earliest."""
        with self._pipeline.lock:
            return time.monotonic() - self._watched.setdefault(flow.resource, time.monotonic())

    def stop_watching(self, flow: Flow) -> None:
        with self._pipeline.lock:
            self._watched.pop(flow.resource, None)


class _Brake:
    """Counts the deletions that a system reports for one flow."""

    def __init__(self, flow: Flow) -> None:
        self.flow = flow
        self._times: deque[float] = deque(maxlen=flow.explicit_deletes_max + 1)  # of the latest ones

    def is_deletion(self, event: Event) -> bool:
        return event.deleted and not (event.own or event.erase) and self.flow.resource in ("", event.resource)

    def holds(self, events: list[Event]) -> bool:
        """Whether the events have deletions, and these exceed the limit."""
        now, deletions = time.monotonic(), sum(map(self.is_deletion, events))
        self._times.extend([now] * deletions)
        return deletions > 0 and len(self._times) == self._times.maxlen and self._times[0] > now - BRAKE_SECONDS
