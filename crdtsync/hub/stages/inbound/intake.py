"""Runs a system's events through the stages: read, map, find edits, merge and commit."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Collection
from contextlib import ExitStack, closing
from typing import Any

from msgspec.structs import replace

from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.connector import Event
from crdtsync.hub.mapping.pages import EXTREME, Finding, Origin
from crdtsync.hub.mapping.stage import FlowMapping, map_page
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.gaps import Gaps
from crdtsync.hub.recovery.reader import RecoveringReaders
from crdtsync.hub.rules.extension import extension_of
from crdtsync.hub.stages.commit.batches import REFUSED
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.edits.cascades import ChangedKeys
from crdtsync.hub.stages.edits.slow_reads import SlowReads
from crdtsync.hub.stages.edits.stage import find_edits, reader_for
from crdtsync.hub.stages.inbound.arrivals import arrivals_of
from crdtsync.hub.stages.inbound.counter_recorder import CounterRecorder
from crdtsync.hub.stages.inbound.express import Express, Taken
from crdtsync.hub.stages.inbound.other_writers import OtherWriters
from crdtsync.hub.stages.inbound.own_effects import AddedNulls, MoveEffects
from crdtsync.hub.stages.inbound.quarantine import Quarantine
from crdtsync.hub.stages.inbound.reporting import Reporter, summarise
from crdtsync.hub.stages.inbound.resumption import Resumption
from crdtsync.hub.stages.inbound.unverified_deletions import HELD, UnverifiedDeletions
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import NEVER
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.state import REREADS

EVENTS_AT_ONCE = 1000  # under the pipeline's lock
EXPRESS_EVENTS_AT_ONCE = 5000  # the same after a page that has taken the shortcut
STORE_REFUSES = "The store refuses the record: "  # starts the `error` of such an event in its dead letter

Rows = dict[str, Any]
Hook = Callable[[], None]


class Intake:
    """Stores the events of one system.  Any thread may call."""

    def __init__(self, pipeline: Pipeline, system: str, verified: Collection[str] = ()) -> None:
        """`verified` names the flows that can be verified."""
        self._pipeline, self._system = pipeline, system
        config, store = pipeline.config, pipeline.state
        self.routes = [pipeline.routes[flow.name] for flow in config.flows_of(system) if flow.inbound]
        self.gaps, self.slow_reads = Gaps(config, store, pipeline.lock, self.routes, verified), SlowReads()
        self._unverified = UnverifiedDeletions(config, store, self.routes, verified)
        self.filling: set[str] = set()  # see `Origin.filling`
        self.resumption = Resumption(pipeline, self.routes, self.filling, verified)
        self.request_poll: Callable[[], None] = lambda: None  # called when a document has to be read again
        self.polled_until: Callable[[], float] = lambda: NEVER  # polls have shown all changes before that time
        with closing(new_connector(config, system)) as connector:
            self._readers = {
                each.flow.name: reader_for(config, each, pipeline.routes, connector) for each in self.routes
            }
            self._dates_rows = connector.coarse_versions  # a shop's rows have the time of their last change
        self._recovering = RecoveringReaders(self._readers, pipeline.routes)
        self._page_reader = extension_of(config).page_reader(config, self.routes, self._readers)
        self._mappings = [
            FlowMapping(each.mapper) for each in self.routes if each.flow.name not in self._page_reader.flows
        ]
        self._mappings_by_flow = {mapping.flow.name: [mapping] for mapping in self._mappings}
        cipher = pipeline.cipher if config.has_personal_data(system) else None
        self._quarantine = Quarantine(config, store, system, self.routes, cipher)
        self._reporter = Reporter(config, store, pipeline.stats, system, cipher)
        is_plain = self._reporter.logs_plainly and pipeline.spans is None
        self._other_writers = OtherWriters(self.routes)
        # The shortcut has no findings, from which those reports are made.
        quick = {name: reader for name, reader in self._readers.items() if name not in self._other_writers.writers}
        self._express = Express(self._mappings, quick) if is_plain else None
        self._move_effects, self._added_nulls = (
            MoveEffects(self.routes),
            AddedNulls(config, self.routes, pipeline.routes),
        )
        self._changed_keys = ChangedKeys(self.routes)
        self._counter_recorder = CounterRecorder(config, store, system, self.routes)
        self._is_quick: dict[str, bool] = {}  # by the kind of origin; see `is_quick`

    def is_quick(self, kind: str) -> bool:
        """Return whether the last events of a kind of origin have mostly taken the shortcut, so more fit in a step."""
        return self._is_quick.get(kind, False)

    def screen(self, events: list[Event]) -> list[Event]:
        """Call it for what a system has reported by itself, before `apply`.  Raises Unavailable."""
        return self._unverified.screen(self.gaps.screen(events))

    def apply(
        self, events: list[Event], origin: Origin, rows: Rows | None = None, before_effects: Hook | None = None
    ) -> int:
        """Store the effects of the events, and with the last of them `rows`, such as a position.  It does not sync.

        It calls `before_effects` before each commit that may change a record or call for a write.
        Returns how many of them needed the stages, which take many times as long as the shortcut.
        """
        if events and not origin.attempts:
            self._quarantine.check_room()
        elif (
            origin.attempts
        ):  # a replay asks the store again, since its limits may have changed, and releases a deletion
            lifted = (STORE_REFUSES, HELD)
            events = [dataclasses.replace(e, error="") if e.error.startswith(lifted) else e for e in events]
        if origin.kind == "stream" and self.resumption.is_under_way:
            events = self.resumption.without_old_log(events)
        usual = EXPRESS_EVENTS_AT_ONCE if self.is_quick(origin.kind) else EVENTS_AT_ONCE
        size, staged = self._page_reader.page_size(events, usual), 0
        for start in range(0, max(len(events), 1), size):
            page = events[start : start + size]
            is_last = start + size >= len(events)
            last_rows = rows if is_last else None
            page_origin = origin if is_last else replace(origin, is_unfinished=True)
            try:
                staged += self._apply_page(page, page_origin, last_rows, before_effects)
            except (*REFUSED, *EXTREME):
                if before_effects is not None:
                    before_effects()
                self._apply_one_by_one(page, replace(origin, is_unfinished=True))
                self._apply_page([], origin, last_rows)
                staged += len(page)
        if events:
            self._is_quick[origin.kind] = staged < len(events) / 10
        return staged

    def _apply_page(
        self, events: list[Event], origin: Origin, rows: Rows | None = None, before_effects: Hook | None = None
    ) -> int:
        pipeline = self._pipeline
        mappings = self._mappings_by_flow.get(origin.flow, []) if origin.flow else self._mappings
        page_id = pipeline.clock.unique_id()[5:]
        with pipeline.lock:  # for the event log too, so that an erasure cannot come before its entries
            origin = replace(origin, filling=frozenset(self.filling), replaced=self.slow_reads.replaced())
            # Leaving the block merges and commits.
            with ExitStack() as spans, self._quarantine.committing(), pipeline.work() as work:
                has_moves = origin.kind == "stream" and self._move_effects.look_at(events)
                has_cascades = origin.kind == "stream" and self._changed_keys.look_at(events)
                is_resuming = self.resumption.is_under_way
                if not is_resuming:
                    self._counter_recorder.take(work, events, origin)
                readers = self._recovering.for_page(work)
                express = None if has_moves or has_cascades or is_resuming else self._express
                taken = express.take(work, events, origin, page_id, readers) if express else Taken(range(len(events)))
                if before_effects is not None and taken.may_have_effects:
                    before_effects()
                rest = [events[number] for number in taken.left]
                seen_ids = self._reporter.event_log.seen(self._system, [event.id for event in rest if event.id])
                arrivals = arrivals_of(rest, origin, page_id, seen_ids, taken.left)
                if has_moves:
                    self._move_effects.mark(work, arrivals)
                if has_cascades:
                    self._changed_keys.mark(arrivals)
                tracing = None if origin.baseline else pipeline.spans  # its spans end once the page is stored
                traced = spans.enter_context(tracing.page(self._system, arrivals)) if tracing else None
                readings = map_page(arrivals, mappings)
                self._added_nulls.leave_out(work, readings)
                if is_resuming:
                    self.resumption.link_copied_rows(work, readings)
                findings = self._page_reader.finish(work, arrivals, find_edits(readings, readers, work))
                self._other_writers.report(work, findings)
                if self._dates_rows:
                    self._note_polls(work, findings)
                summaries = summarise(arrivals, findings)
                self._quarantine.update(work, events, origin, dict(zip(taken.left, summaries, strict=True)))
                has_rereads = any(key.startswith(REREADS) for key in work.late)
                work.late |= rows or {}
                if traced:
                    traced.describe(summaries)
            self._reporter.log(origin, taken, summaries)
            self._erase_again(work)
        if has_rereads:
            self.request_poll()
        self._reporter.measure(origin, taken, summaries, findings)
        return len(rest)

    def _note_polls(self, work: Work, findings: list[Finding]) -> None:
        """The edits in these snapshots came after the polls that did not show them."""
        for finding in findings:
            if finding.flow is None or finding.flow.movements or finding.outcome != "applied":
                continue
            route = self._pipeline.routes[finding.flow.name]
            for name in finding.records if route.is_shop and route.two_way else ():
                link = work.link(work.record(route.flow.entity, name.partition(":")[2]), route.link_prefix)
                if link.history is not None:
                    link.history.note_polls(finding.arrival.version, self.polled_until())

    def _erase_again(self, work: Work) -> None:
        """A late event of an erased record has stored its large values before the merge dropped it."""
        for record in (each for records in work.entities.values() for each in records.expanded.values()):
            if record.merged.erased and work.state.rows.get(state.LARGE + record.entity):
                queues.put(work.state, queues.MERGE, {"entity": "", "pieces": record.name})

    def _apply_one_by_one(self, events: list[Event], origin: Origin) -> None:
        """Find the events whose records the store refuses or that have extreme values, and quarantine those."""
        for event in events:
            try:
                self._apply_page([event], origin)
            except REFUSED as error:
                refused = dataclasses.replace(event, error=STORE_REFUSES + error.message)
                self._apply_page([refused], origin)
            except EXTREME:
                reason = "The event is nested too deeply, or has a number that is too large."
                self._apply_page([dataclasses.replace(event, error=reason)], origin)
