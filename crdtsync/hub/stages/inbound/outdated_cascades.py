"""Holds back the rows that a database has deleted by a cascade which another has given up.

The log does not say whether the application or a foreign key has deleted a row.  So the rows that went in one
transaction with a parent wait for a person, as after a burst of deletions.  The parent's own deletion passes.
"""

from __future__ import annotations

import dataclasses
from collections import Counter
from collections.abc import Iterator

from crdtsync.hub.config.flow_groups import DATABASES
from crdtsync.hub.connector import Event, Page
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.recovery.gaps import Gaps
from crdtsync.hub.rules.migrations.lost_keys import OutdatedCascade
from crdtsync.hub.rules.migrations.tracker import Tracker
from crdtsync.hub.rules.presence import is_away
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import WAKE, Worker, WorkerContext
from crdtsync.hub.stages.inbound.routine_deletions import transaction_of
from crdtsync.hub.store.logs import heartbeats
from crdtsync.hub.tasks.lifecycle import conditions
from crdtsync.hub.tasks.steps import Steps

STARTING_SECONDS = 15.0  # after the hub's start, until which such deletions wait for a look at the other databases


class OutdatedCascades:
    """Each system's stream has its own instance."""

    def __init__(self, pipeline: Pipeline, system: str, gaps: Gaps) -> None:
        self._system, self._gaps, self._clock = system, gaps, pipeline.clock
        flows = [flow for flow in pipeline.config.flows_of(system) if flow.inbound and flow.name in gaps.verified]
        self._entities = {flow.resource: flow.entity for flow in flows}
        self._is_database = pipeline.config.systems[system].type in DATABASES
        self._patient_until = self._clock.monotonic() + STARTING_SECONDS
        self._looked_at = pipeline.config.unseen_sites  # and the systems whose looks other nodes have reported
        self._last: tuple[str, Counter[str]] = "", Counter()  # a transaction, with its deletions by entity

    def await_looks(self, page: Page, worker: Worker) -> Steps[None]:
        """The others may have been migrated while the hub was stopped.  One that is down must not stop this stream."""
        if not self._is_database:
            return
        own = worker.context.tracker(self._system)
        worker.details[heartbeats.HAS_LOOKED] = own.has_looked
        if not self._is_patient or not own.keys.may_cascade_to(map(self._entity_of, self._deletions(page))):
            return
        while self._is_patient and not worker.stopping and (awaited := self._awaited_systems(worker.context)):
            worker.waits.note(conditions.STREAM.about(min(awaited)))
            yield WAKE / 4

    @property
    def _is_patient(self) -> bool:
        return self._clock.monotonic() < self._patient_until

    def _awaited_systems(self, context: WorkerContext) -> set[str]:
        """Return the other databases that no node has looked at.  Just after a start, any site may seem to be away."""
        others = (name for name in context.tracker(self._system).keys.others if name not in self._looked_at)
        awaited = {name for name in others if not context.tracker(name).has_looked}
        if self._clock.time() >= context.started + STARTING_SECONDS:
            awaited = {name for name in awaited if not is_away(context.config, context.store, name)}
        if awaited:
            self._looked_at |= heartbeats.ask_for_looks(context.store, awaited, context.started)
        return awaited - self._looked_at

    def screen(self, page: Page, tracker: Tracker) -> Page:
        """Return the page without the deletions that wait.  Call it for each page, in order."""
        outdated = tracker.keys.outdated_cascades(page.events[0].time or 0) if page.events else []
        if not (held := list(self._held(page, outdated)) if outdated else []):
            return page
        for resource, reason in {event.resource: cascade.sentence for event, cascade in held}.items():
            self._gaps.hold(resource, "held", f"Rows of {resource} were deleted together with a parent. {reason}")
        ids = {id(event) for event, _ in held}
        return dataclasses.replace(page, events=[event for event in page.events if id(event) not in ids])

    def _held(self, page: Page, outdated: list[OutdatedCascade]) -> Iterator[tuple[Event, OutdatedCascade]]:
        for transaction, events in grouped(self._deletions(page), transaction_of).items():
            counts = Counter(map(self._entity_of, events))
            counts += self._last[1] if self._last[0] == transaction else Counter()
            self._last = transaction, counts
            may_go_on = page.unfinished and transaction == transaction_of(page.events[-1])
            for cascade in outdated:
                if may_go_on or counts[cascade.parent] > (cascade.parent in cascade.reached):
                    reached = (each for each in events if self._entity_of(each) in cascade.reached and not each.own)
                    yield from ((event, cascade) for event in reached)

    def _deletions(self, page: Page) -> list[Event]:
        return [event for event in page.events if event.deleted and event.resource in self._entities]

    def _entity_of(self, event: Event) -> str:
        return self._entities[event.resource]
