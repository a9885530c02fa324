"""Notes what a system's log has missed, and holds back a burst of deletions.  `rounds.py` acts on both."""

from __future__ import annotations

import logging
import threading
from collections.abc import Collection, Sequence
from typing import Any

from crdtsync.hub.config.ids import id_columns
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event, Gap
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.records.sent_moves import SentMoves
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.observer import is_observed
from crdtsync.hub.recovery.open_gaps import GapKind, note_gap, note_refill, open_gap
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.stages.core.lock import FairLock
from crdtsync.hub.stages.gate.addresses import awaits_preview
from crdtsync.hub.stages.inbound.brakes import Brake
from crdtsync.hub.stages.inbound.remapping import SLICE, linked_keys
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import heartbeats, verifications
from crdtsync.hub.store.logs.delivery_numbers import StoredNumbers
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.lifecycle.conditions import GAP, Reason

log = logging.getLogger("crdtsync.hub")

FAILING_SECONDS_MAX = 60  # for which other tasks wait for a stream that fails, and copies for a comparison that does
SCANNED_AHEAD = state.ROOT + "scanned-ahead/"  # + system, while a scan may have read changes that its stream has not
MAY_LACK_SCANNED = "Another server has taken over, and may lack rows that a backfill had just read."


def _document_parts(config: HubConfig, tables: Sequence[Route]) -> dict[str, list[Route]]:
    """Return, by flow, the tables that are filled from the same documents as its own, such as orders and lines."""
    found: dict[str, list[Route]] = {}
    for link in {flow.link for flow in config.flows if flow.each}:
        entities = {flow.entity for flow in config.flows_on(link) if flow.inbound and not flow.movements}
        parts = [table for table in tables if table.flow.entity in entities]
        for part in parts:
            found.setdefault(part.flow.name, []).extend(parts)
    return found


class Gaps:
    """Notes the gaps of one system's inbound flows.  `verified` names those that can be verified."""

    def __init__(
        self, config: HubConfig, store: State, lock: FairLock, routes: Sequence[Route], verified: Collection[str]
    ) -> None:
        self._config, self._store, self._clock, self._lock, self.verified = config, store, store.clock, lock, verified
        self._flows = [route.flow for route in routes]
        self._brakes = [
            Brake(config, store, route)
            for route in routes
            if (route.flow.explicit_deletes_max or route.flow.explicit_deletes_share) and route.flow.name in verified
        ]
        self._weighing = threading.Lock()  # not the pipeline's, since a brake may ask the system
        # The flows that `safety/withheld/preview.py` has yet to accept.
        self.unaccepted = [flow for flow in self._flows if awaits_preview(self._store, flow)]
        self.unread = self._find_unread()
        self._truncations: dict[str, str] = {}  # by resource, the transaction that has emptied it and may refill it
        self._started = store.clock.time()
        has_failed = routes and heartbeats.has_failed_holder(store, config.systems[routes[0].flow.system])
        self._has_unheard = bool(routes) and StoredNumbers(store, routes[0].flow.system).has_unheard
        self.taken_over_at = self._started if has_failed or self._has_unheard else 0  # from a node that has failed
        self._written = [route.flow for route in routes if route.two_way and route.exact and route.flow.backfill]
        self._document_parts = _document_parts(config, [route for route in routes if route.two_way and route.exact])
        self._moved_at = self._read_until = 0.0
        self._routes, self._moves = routes, SentMoves(store, routes[0].flow.system if routes else "")
        self.noted_at = self._started  # no gap is later
        self.is_comparing = False  # a pass over a table with a gap is under way
        self._watched: dict[str, float] = {}  # by resource, when it last had an event; see `quiet_for`
        self._scan_key = SCANNED_AHEAD + (routes[0].flow.system if routes else "")
        self._scanned_at = self._started if store.rows.get(self._scan_key) else 0  # 0 once the stream has come so far

    @property
    def is_scanned_ahead(self) -> bool:
        """Return whether a backfill may have read changes that the stream has yet to bring."""
        return self._scanned_at > 0

    def note_scan(self) -> None:
        """Call it under the pipeline's lock, before rows that were read beside a database's log are stored."""
        if not self._scanned_at:
            self._store.rows.put(self._scan_key, True)
        self._scanned_at = self._clock.time()

    def note_stream(self, read_until: float) -> None:
        """Call it once the stream's position has every change from before that time."""
        self._read_until = read_until
        if self._has_unheard and read_until >= self._started:
            with self._lock:
                self._has_unheard = StoredNumbers(self._store, self._flows[0].system).has_unheard = False
        if 0 < self._scanned_at <= read_until:
            with self._lock:
                if self._scanned_at <= read_until:
                    self._store.rows.delete(self._scan_key)
                    self._scanned_at = 0

    def note(self, gap: Gap, *, is_backfilled: bool, read_until: float, unaffected: Collection[str] = ()) -> None:
        """Call it before the position after the gap is stored.

        `is_backfilled`: the other flows are read again.  `read_until`: the time up to which the stream has come.
        `unaffected` names the flows that need nothing of the missing part.
        """
        if gap.kind == "failover" and self._scanned_at:  # the connector knows only how far the stream has read
            gap = Gap(MAY_LACK_SCANNED, "restored", gap.resource)
        reason = self._config.redact(gap.reason)
        if has_lost_log := not (gap.resource or gap.is_log_whole):
            with self._lock:
                self._moves.note_gap()
        if gap.kind == "restored" and read_until < self._moved_at:
            gap = Gap(gap.reason, "lost", gap.resource)
        for flow in (each for each in self._flows_of(gap.resource) if each.name not in unaffected):
            if not flow.outbound and gap.kind in ("restored", "failover"):
                self._store.rows.put(state.WENT_BACK + flow.name, self._clock.time())
            if flow.name in self.verified:
                if gap.kind != "restored" or not self._is_open_for(flow, reason):
                    log.warning("%s is verified at once. %s", flow.name, reason)
                self._note_truncation(flow, gap)
                self._open(
                    flow,
                    gap.kind,
                    reason,
                    lacks_base=self._may_hide_writes(flow, gap, read_until),
                    may_hide_updates=has_lost_log and self._may_hide_updates(flow),
                    is_replaced=gap.is_replaced,
                    is_log_whole=gap.is_log_whole,
                    is_only_of_table=bool(gap.resource),
                )
            elif not (is_backfilled or flow.dry_run):
                flow_conflicts.open_about_gap(self._store, flow, reason)
        if self._flows and (gap.kind == "restored" or gap.is_replaced):
            StoredNumbers(self._store, self._flows[0].system).forget()

    def _is_open_for(self, flow: Flow, reason: str) -> bool:
        return (gap := open_gap(self._store, flow.name)) is not None and gap.reason == reason

    def note_missing_position(self) -> None:
        """Without a position no connector reports a gap, although a failed node may have read and written."""
        for flow in self._written if self.taken_over_at else ():
            if flow.name in self.verified:
                self._open(flow, "lost", "A node has failed before its position was replicated.", lacks_base=True)

    def note_move(self) -> None:
        """The system has moved with all its changes.  Its stream finds another log there, but nothing was reverted."""
        self._moved_at = self._clock.time()

    def _note_truncation(self, flow: Flow, gap: Gap) -> None:
        """A reload that is under way does not end with a later transaction."""
        earlier = open_gap(self._store, flow.name)
        if gap.kind == "emptied" and gap.transaction and not (earlier and earlier.is_reload):
            self._truncations[gap.resource] = gap.transaction

    def _note_refills(self, events: list[Event]) -> None:
        """A table that is filled again in the transaction that has emptied it is complete at the commit."""
        for resource, transaction in list(self._truncations.items()):
            if transactions := {event.transaction for event in events if event.resource == resource}:
                for flow in self._flows_of(resource) if transaction in transactions else ():
                    note_refill(self._store, flow.name, transaction)
                del self._truncations[resource]

    def _may_hide_writes(self, flow: Flow, gap: Gap, read_until: float) -> bool:
        """Return whether a lost log may have had writes of the hub that no link knows of.

        Those are a delivery without an answer, and all of another node that may have run the system.
        """
        if gap.resource or gap.kind not in ("lost", "failover"):
            return False
        writers = (each.name for each in self._config.flows_of(flow.system) if self._config.two_way(each))
        if self._config.two_way(flow) and StoredNumbers(self._store, flow.system).lacks_results(writers):
            return True
        has_standby = bool(heartbeats.standbys(self._store, self._config.systems[flow.system]))
        return read_until < self._started and (self._has_unheard or has_standby)

    def _may_hide_updates(self, flow: Flow) -> bool:
        """Only a known row can have got another form.  A former one-way copy has none until it is read."""
        if not (flow.is_keyless and self._config.two_way(flow)):
            return False
        route = next(each for each in self._routes if each.flow.name == flow.name)
        for keys in chunks(linked_keys(self._store, route), SLICE):
            work = Work(self._store)
            if any(work.link(record, route.link_prefix).may_exist for record in work.records(flow.entity, keys)):
                return True
        return False

    def reason_to_wait(self, route: Route) -> Reason | None:
        """Return None if the table that this route reads may be written now."""
        return GAP.about(route.flow.name) if self.holds_writes(route) else None

    def holds_writes(self, route: Route) -> bool:
        """Return whether a gap in a flow's log may hide edits that no pass has looked for.  No time limit ends that."""
        gap = open_gap(self._store, route.flow.name)
        if gap is None or gap.kinds == ["held"]:
            return False
        report = verifications.load_report(self._store, route.flow.name, route.fingerprint)
        if report is None or is_observed(route, gap):
            return True
        if report.question is None or report.question.gap != gap.id:
            return True
        # Each table's own pass carries an answer out.  Related flows wait for all, so an order returns with its lines.
        return bool(self._answer(route)) and not self.awaits_other_answers(route)

    def awaits_other_answers(self, route: Route) -> bool:
        """Return whether a table's kept rows wait for the answer about another part of the same documents."""
        if route.flow.name not in self._document_parts or self._answer(route) in (None, "", route.flow.system):
            return False
        return any(self._answer(part) == "" for part in self._document_parts[route.flow.name])

    def _answer(self, route: Route) -> str | None:
        """Return the side that was chosen after a gap in the log, "" until then, or None without such a gap."""
        if (gap := open_gap(self._store, route.flow.name)) is None or not gap.hides_edits:
            return None
        report = verifications.load_report(self._store, route.flow.name, route.fingerprint)
        if report is None or report.question is None or report.question.gap != gap.id:
            return ""
        return flow_conflicts.winner_of(self._store, report.question.conflict)

    def _flows_of(self, resource: str) -> list[Flow]:
        return [flow for flow in self._flows if not resource or flow.resource in ("", resource)]

    def hold(self, resource: str, kind: GapKind, reason: str) -> None:
        """No flow of the resource gets the events, so each has to find what they have changed."""
        for flow in self._flows_of(resource):
            if flow.name in self.verified:
                self._open(flow, kind, reason, is_only_of_table=True)
            elif flow.deletes and not flow.dry_run:
                flow_conflicts.open_about_gap(self._store, flow, reason)

    def _open(self, flow: Flow, kind: GapKind, reason: str, **traits: Any) -> None:
        """`traits` are those of `note_gap`."""
        with self._lock:
            self._watched[flow.resource], self.noted_at = self._clock.monotonic(), self._clock.time()
            note_gap(self._store, flow.name, kind, reason, **traits)

    def screen(self, events: list[Event]) -> list[Event]:
        """Return the events without those that are held back.  Raises Unavailable."""
        if self._written:
            events = self._without_old_log(self._without_unplaced(events))
        if self.unread:
            events = self._without_unread(events)
        if self._brakes:
            events = self._without_bursts(events)
        if self._watched:
            with self._lock:
                self._note_refills(events)
                touched = {"", *(event.resource for event in events)}
                self._watched |= dict.fromkeys(touched & self._watched.keys(), self._clock.monotonic())
        return events

    def _without_old_log(self, events: list[Event]) -> list[Event]:
        """Leave out what a two-way table has logged before the hub noticed its own loss.  Only its rows count."""
        if next(iter(self._store.bucket.keys(state.GAPS)), None) is None:
            return events
        read, passed = set[str](), set[str]()
        for route in self._routes:
            gap = open_gap(self._store, route.flow.name)
            is_old = gap is not None and gap.lacks_base and self._read_until < gap.since and is_observed(route, gap)
            (passed if is_old else read).add(route.flow.resource)
        return [event for event in events if event.resource not in passed - read] if passed else events

    def _without_unplaced(self, events: list[Event]) -> list[Event]:
        """The gap of a table goes on until it is known whether the hub's own moves in it were committed."""
        if not (events and self._moves.has_gap):
            return events
        moved = (each.flow for each in self._routes if self._moves.has_unshown(each))
        resources = {flow.resource for flow in moved if flow.name in self.verified}
        return [event for event in events if event.resource not in resources]

    def _without_unread(self, events: list[Event]) -> list[Event]:
        unread = self.unread
        for flow in (each for each in self._flows if each.name in unread):
            passing = [event for event in events if flow.resource not in ("", event.resource)]
            if len(passing) < len(events):
                changed = "it" if unread[flow.name] == flow.name else unread[flow.name]
                reason = f"{flow.name} was not read while {changed} had a new `resource` or `key`."
                self.hold(flow.resource, "lost", reason)
            events = passing
        return events

    def _find_unread(self) -> dict[str, str]:
        """Return, for each flow that is not read now, the name of the unaccepted flow that it waits for.

        A table that holds an entity's local ids waits too, since those would be translated as ids of the new table.
        It can wait only if verification will find what its flows have missed.
        """
        unread: dict[str, str] = {}
        for changed in self.unaccepted:
            tables = id_columns(self._config, changed.system)
            for resource in (name for name, table in tables.items() if changed.entity in table.parents):
                readers = [flow.name for flow in self._flows_of(resource)]
                if all(name in self.verified for name in readers):
                    unread |= dict.fromkeys(readers, changed.name)
        return unread | {flow.name: flow.name for flow in self.unaccepted}

    def start_reading(self, flow: Flow) -> None:
        self.unaccepted = [each for each in self.unaccepted if each.name != flow.name]
        self.unread = self._find_unread()

    def _without_bursts(self, events: list[Event]) -> list[Event]:
        with_deletions = {event.resource for event in events if event.deleted}
        with self._weighing:
            for brake in self._brakes:
                flow = brake.flow
                may_delete = flow.where or flow.resource in with_deletions or (with_deletions and not flow.resource)
                if not (brake.is_counting or may_delete):
                    continue
                if (held := brake.weigh(events)).events:
                    self.hold(flow.resource, "lost" if brake.is_guessing else "held", held.reason)
                    if brake.has_seen_all_rows_go:
                        self.hold(flow.resource, "emptied", f"{flow.system} has deleted all rows of {flow.resource}.")
                    ids = set(map(id, held.events))
                    events = [event for event in events if id(event) not in ids]
        return events

    def quiet_for(self, flow: Flow) -> float:
        """Return the seconds since the last event or gap of the flow's resource, or since the first call if later."""
        with self._lock:
            return self._clock.monotonic() - self._watched.setdefault(flow.resource, self._clock.monotonic())

    def stop_watching(self, flow: Flow) -> None:
        with self._lock:
            self._watched.pop(flow.resource, None)

    def release_brake(self, flow: Flow, *, was_asked: bool) -> None:
        """A gap has been closed, so the deletions that the brake has held back have been decided."""
        with self._weighing:
            for brake in self._brakes:
                if brake.flow.name == flow.name:
                    brake.release(was_asked=was_asked)
