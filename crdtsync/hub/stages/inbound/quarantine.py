"""Sets aside the events of one system that cannot be applied, as dead letters, until later ones supersede them."""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cached_property

from crdtsync.hub.config.checks import connector_can
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event, Unavailable
from crdtsync.hub.mapping.pages import EXTREME, Arrival, Finding, Invalid, Origin
from crdtsync.hub.records.work import Work
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.stages.inbound.arrivals import version_of
from crdtsync.hub.stages.inbound.letter_index import LetterIndex
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import dead_letters, queues
from crdtsync.hub.store.pii import Cipher
from crdtsync.hub.store.state import State

log = logging.getLogger("crdtsync.hub")

WARNINGS_PER_MINUTE = 20
RECOUNT_SECONDS = 60.0
KEPT_BY_DRY_RUN = "The flow is a dry run without a backfill. Turn `dry_run` off and replay the event."


def letter_prefix(system: str) -> str:
    """The start of the ids of a system's quarantined events."""
    return "e" + state.digest(system)[:4]


class Quarantine:
    def __init__(
        self, config: HubConfig, store: State, system: str, routes: Sequence[Route], cipher: Cipher | None
    ) -> None:
        self._config, self._store, self._system, self._cipher = config, store, system, cipher
        self._id, self._mappers = letter_prefix(system), {route.flow.name: route.mapper for route in routes}
        self._routes = routes
        self._most = config.hub.quarantine_max
        self._count = self._most  # an upper bound, which `check_room` corrects
        self._counted_at = 0.0
        self._minute = self._warnings = 0
        # The dry runs whose events no backfill would make up for.
        dry_runs = (route.flow for route in routes if route.flow.dry_run)
        self._dry_runs = [flow for flow in dry_runs if not (flow.backfill and connector_can(config, system, "scan"))]

    @cached_property
    def _index(self) -> LetterIndex:
        return LetterIndex(self._store, self._id, self._routes)

    def check_room(self) -> None:
        """Raises Unavailable while the quarantine is full.  The system's events then wait where they are."""
        now = self._store.clock.monotonic()
        if self._count >= self._most or (self._dry_runs and now > self._counted_at + RECOUNT_SECONDS):
            self._counted_at = now
            self._count = sum(1 for _ in self._store.bucket.keys(state.DEAD_LETTERS + self._id))
        if self._count >= self._most:
            raise Unavailable(
                f"{self._count:,} events of {self._system} are in quarantine, which reaches quarantine_max. See why "
                "with `crdtsync hub dlq list`, then replay or drop them."
            )

    def update(self, work: Work, events: Sequence[Event], origin: Origin, summaries: Mapping[int, Finding]) -> None:
        """Add the dead letters of a page, and end those that it supersedes.

        `summaries` are by the number of their event.  The shortcut has applied the others.  The findings of refused
        events get the names of the records, by which the event log is searched.
        """
        for number in range(len(events)) if self._index or _has_refusal(summaries) else summaries:
            summary = summaries.get(number)
            if self._index:
                self._end_superseded(work, events[number], origin, summary)
            if summary is not None:
                self._add_refusals(work, summary)

    @contextmanager
    def committing(self) -> Iterator[None]:
        """Around a unit of work with an `update`.  If that fails, the index is read from the store again."""
        try:
            yield
        except BaseException:
            vars(self).pop("_index", None)
            raise

    def _end_superseded(self, work: Work, event: Event, origin: Origin, summary: Finding | None) -> None:
        for id, flow in list(self._index.superseded(event, version_of(event, origin))):
            if summary is None or _has_taken(summary, flow):
                work.early.pop(state.DEAD_LETTERS + id, None)
                work.late[state.DEAD_LETTERS + id] = None
                self._index.remove(id)

    def _add_refusals(self, work: Work, summary: Finding) -> None:
        """Add a dead letter for each flow that refused an event, or one for an event that cannot be read at all."""
        for finding in summary.by_flow() if self._dry_runs else ():
            if finding.flow in self._dry_runs and finding.outcome in ("dry_run", "unchanged"):
                self._keep_for_dry_run(work, finding.flow, summary.arrival)
        if summary.outcome != "quarantined":
            return
        arrival, findings = summary.arrival, summary.by_flow()
        self._name_records(summary)
        if arrival.event.error:
            flow = findings[0].flow if len(findings) == 1 else None
            self._add(work, flow, arrival, Invalid(arrival.event.error))
            return
        for finding in findings:
            if finding.error is not None:
                self._add(work, finding.flow, arrival, finding.error)

    def _keep_for_dry_run(self, work: Work, flow: Flow, arrival: Arrival) -> None:
        """A dry run must not fill the quarantine, which would stop the whole system."""
        if self._count < self._most // 2:
            self._add(work, flow, arrival, Invalid(KEPT_BY_DRY_RUN))
        else:
            self._warn(f"{flow.name} is a dry run, and uses its events up now that the quarantine is half full.")

    def _name_records(self, summary: Finding) -> None:
        for finding in summary.by_flow():
            flow = finding.flow
            if flow and finding.outcome == "quarantined" and (key := self._key(flow, summary.arrival.event)):
                name = f"{flow.entity}:{key}"
                for each in (finding, summary):
                    each.records = each.records if name in each.records else [*each.records, name]

    def _add(self, work: Work, flow: Flow | None, arrival: Arrival, error: Invalid) -> None:
        event, origin = arrival.event, arrival.origin
        reason = self._config.redact(str(error))[:2000]
        key = self._key(flow, event)
        try:
            packed = [queues.pack_event(event, arrival.trace)]
            payload = queues.seal_events(work.state, packed, self._cipher, f"{flow.entity}:{key}" if flow else "")
        except (TypeError, ValueError) as problem:
            payload, reason = None, f"{reason} The event cannot be kept for a replay: {problem}"
        subject = self._index.subject_of(flow, event, arrival.version, error)
        id = self._id + state.digest(flow and flow.name, _identity(arrival))[:15]
        if subject is not None:
            if self._index.is_later(id, arrival.version) and work.get(state.DEAD_LETTERS + id) is not None:
                return  # it is a repeat of an event whose place a later one has taken
            id = self._earlier_letter(flow, arrival) or id
            self._index.add(id, flow.name if flow else "", subject)
        work.late.pop(state.DEAD_LETTERS + id, None)  # an earlier event of the page may have ended it
        if work.get(state.DEAD_LETTERS + id) is None:
            self._count += 1
            self._warn(f"{flow.name if flow else self._system}: quarantined an event as dead letter {id}: {reason}")
        work.early[state.DEAD_LETTERS + id] = dead_letters.letter(
            id,
            work.clock.time(),
            "event",
            self._system,
            flow,
            key=key,
            reason=reason,
            attempts=origin.attempts + 1,
            time=origin.received,
            correlation=arrival.correlation,
            waits_for=error.waits_for,
            payload=payload,
            baseline=origin.baseline,
            subject=subject and list(subject),
        )

    def _earlier_letter(self, flow: Flow | None, arrival: Arrival) -> str:
        """Return the id of the letter that a refused event takes the place of, or ""."""
        found = self._index.superseded(arrival.event, arrival.version, is_refused=True)
        return next((id for id, name in found if flow is None or name in ("", flow.name)), "")

    def _key(self, flow: Flow | None, event: Event) -> str:
        """Return the key of the event's record, or "" if it has no valid key."""
        if flow is None or flow.movements:
            return ""
        try:
            return self._mappers[flow.name].key(event.data) or ""
        except (Invalid, *EXTREME):
            return ""

    def _warn(self, message: str) -> None:
        minute = int(self._store.clock.monotonic() // 60)
        self._minute, self._warnings = minute, self._warnings + 1 if minute == self._minute else 1
        if self._warnings <= WARNINGS_PER_MINUTE:
            more = " Further ones in this minute are not logged." * (self._warnings == WARNINGS_PER_MINUTE)
            log.warning("%s%s", message, more)


def _has_refusal(summaries: Mapping[int, Finding]) -> bool:
    return any(summary.outcome == "quarantined" for summary in summaries.values())


def _has_taken(summary: Finding, flow: str) -> bool:
    """Return whether a flow, or with "" the system, has taken an event for its record's state.

    A flow's condition may select kinds of message, so one that it leaves out counts only if it was just read.
    """
    event = summary.arrival.event
    outcomes = {each.outcome for each in summary.by_flow() if each.flow and flow in ("", each.flow.name)}
    if not outcomes or outcomes & {"quarantined", "duplicate"}:
        return False
    is_state = event.deleted or event.current or summary.arrival.origin.baseline
    return bool(is_state or outcomes & {"applied", "unchanged"})


def _identity(arrival: Arrival) -> str:
    """The same for every delivery of an event, so that a repeat adds no dead letter."""
    event = arrival.event
    try:
        return ascii(event.id or (event.data, event.deleted, event.error))
    except (RecursionError, ValueError):  # it is nested too deeply, or has a number with too many digits
        return ascii(arrival.correlation)
