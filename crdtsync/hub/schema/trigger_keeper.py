"""Keeps the guards of one database as they should be.

Its writers call `before_write`, so a trigger that a migration has just made is guarded before it can run for the hub.
Its task does the same while nothing is written, asks the systems that were down again, and shows the warnings.

With `guard_triggers = false`, a guard that is needed goes only once the pending changes are delivered.  Later writes
that would set its trigger off wait, so that no effect happens twice.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Collection
from functools import partial

from crdtsync.hub.config.checks import StoredNotes
from crdtsync.hub.connector import Connector, Unavailable
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.catalogue import one_look
from crdtsync.hub.kit.hub_objects import GUARD, RULE_GUARD, HubObject
from crdtsync.hub.kit.single_requests import DeferredLook
from crdtsync.hub.kit.triggers import KEPT_COLUMNS, GuardRefused, Trigger
from crdtsync.hub.operations.pending import Drain
from crdtsync.hub.rules.triggers import advice
from crdtsync.hub.rules.triggers.sides import fields_in
from crdtsync.hub.rules.triggers.survey import WITH_TWINS, Survey, is_written_database
from crdtsync.hub.rules.triggers.verdicts import Verdict
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import Worker, WorkerContext
from crdtsync.hub.store.inventory.objects import StoredInventory
from crdtsync.hub.tasks.activity import Poll
from crdtsync.hub.tasks.steps import Steps

log = logging.getLogger("crdtsync.hub")

LOOK_SECONDS = 2.0  # between two looks of the task, or longer if they are slow
# Each write gets a look of its own while the looks take less than one part in so many of the time.  Beyond that they
# share one, for a while at most.
WRITE_REST_FACTOR = 100
CREDIT_SECONDS = 20.0  # of a quiet time that count towards that
SHARED_SECONDS_MAX = 1.0
IDLE_REST_FACTOR = 200
REST_SECONDS_MAX = 30.0
RETRY_SECONDS = 5.0  # after a refusal, since each attempt locks a table
JUDGE_SECONDS = 300.0  # after which the triggers are read again in any case, since columns come and go
WARNINGS_MAX = 50
JUDGED = "triggers judged"  # a note
STAMPED = "stamped fields"  # a note, by flow.  A restarted hub may plan writes before it reads the triggers
GIVEN_UP = "guards given up"  # a note: the labels of the triggers that lose a needed guard by `guard_triggers = false`


def trigger_keeper(pipeline: Pipeline, context: WorkerContext, system: str) -> TriggerKeeper | None:
    """Return a keeper if the system is a database that the hub writes."""
    return TriggerKeeper(pipeline, context, system) if is_written_database(pipeline.config, system) else None


class TriggerKeeper:
    def __init__(self, pipeline: Pipeline, context: WorkerContext, system: str) -> None:
        self._pipeline, self._clock, self._system = pipeline, pipeline.clock, pipeline.config.systems[system]
        self._survey, self._notes = Survey(pipeline.config, pipeline.state, system), StoredNotes(pipeline.state, system)
        self.worker = Worker(context, f"triggers/{system}", self._run, system, lane=f"guards/{system}")
        self._lock = threading.Lock()
        self._look_seconds = 0.0  # that the last look took which found no change
        self._next_look = self._next_judgement = 0.0
        self._holds: dict[str, str] = {}  # by table, why it is not written.  The empty name stands for all
        self._inventory = StoredInventory(pipeline.state, system)
        self._drain: Drain | None = None  # while guards wait for it
        self._is_drained = False
        self._is_unsettled = False  # the last judgement is to be repeated soon
        self._twins_missed_at: dict[str, float] = {}  # by the label of a trigger
        self._tell_mappers_of_stamps()

    def before_write(self, connector: Connector, resources: Collection[str], *, defers: bool) -> DeferredLook | None:
        """Raises Unavailable while a write would set off a trigger that lacks its guard.

        `defers`: the write can check the triggers itself, which saves a round trip.
        """
        with self._lock:
            deferred = None
            if (now := self._clock.monotonic()) >= self._next_look:
                if defers and self._survey.refresh_origins():
                    self._next_judgement = 0
                if defers and now < self._next_judgement and not self._holds:
                    deferred = DeferredLook(
                        self._survey.reading.version, partial(self._look_late, connector, resources)
                    )
                else:
                    self._look(connector)
                cost = WRITE_REST_FACTOR * self._look_seconds
                self._next_look = min(max(self._next_look, now - CREDIT_SECONDS) + cost, now + SHARED_SECONDS_MAX)
            self._require_no_hold(resources)
        return deferred

    def _look_late(self, connector: Connector, resources: Collection[str]) -> None:
        with self._lock:
            self._look(connector)
            self._require_no_hold(resources)

    def _require_no_hold(self, resources: Collection[str]) -> None:
        for resource in ("", *resources) if self._holds else ():
            if resource in self._holds:
                raise Unavailable(self._holds[resource])

    def _run(self, worker: Worker) -> Steps[None]:
        names = (self._system.name, *(each.name for each in self._survey.origins if each.description.is_reached))
        own, every = (Poll(map(worker.context.activity, each)) for each in (names[:1], names))
        try:
            while not worker.stopping:
                if not ((every if self._survey.reading.triggers else own).take() or self._has_work()):
                    yield LOOK_SECONDS
                    continue
                # No writer uses an origin that has failed, so none has to wait for its timeout.
                has_returned = [each.retry() for each in self._survey.origins if each.failure]
                connector, has_drained = worker.connector, self._drain is not None and not self._drain.look()
                with self._lock:
                    if has_drained:
                        self._drain, self._is_drained = None, True
                    self._next_judgement = 0 if any(has_returned) or has_drained else self._next_judgement
                    self._look(connector)
                worker.succeeded()
                yield min(max(LOOK_SECONDS, IDLE_REST_FACTOR * self._look_seconds), REST_SECONDS_MAX)
        finally:
            with self._lock:
                self._survey.close()

    def _has_work(self) -> bool:
        """Return whether a look may change the verdicts or the guards, although no schema has changed."""
        return self._is_unsettled or self._drain is not None or self._survey.is_waiting

    def _look(self, connector: Connector) -> None:
        started = self._clock.monotonic()
        is_due, later, self._next_judgement = started >= self._next_judgement, self._next_judgement, 0
        if self._survey.refresh(connector, in_any_case=is_due):
            seconds = self._judge(connector)
            self._next_judgement, self._is_unsettled = started + seconds, seconds < JUDGE_SECONDS
            return
        self._look_seconds, self._next_judgement = self._clock.monotonic() - started, later

    def _judge(self, connector: Connector) -> float:
        """Returns for how many seconds the outcome holds, unless a trigger changes."""
        system = self._system
        try:
            with one_look(connector.catalogue()):
                verdicts, computed = self._survey.verdicts(connector), self._computed_only_here(connector)
        except Unavailable as error:
            # The guards of an earlier start are as good as any guess.
            self._holds = {"": str(error)} if system.guard_triggers and not self._notes.get(JUDGED) else self._holds
            self._warn([advice.undecided(system, error)])
            return RETRY_SECONDS
        refusals, has_altered = self._set_guards(connector, verdicts)
        given_up = self._hold_unguarded_writes(verdicts)
        self._apply_stamps(verdicts, computed)
        self._note(WITH_TWINS, [each.trigger.label for each in verdicts if each.has_twin] or None)
        self._note(JUDGED, True if verdicts and system.guard_triggers else None)
        unconfirmed = self._newly_without_twins(verdicts)
        others = [each for each in verdicts if each.trigger.label not in {*given_up, *unconfirmed}]
        warnings = advice.warnings(system, others, self._survey.reading.lacking_privilege)
        self._warn([*refusals, *given_up.values(), *warnings])
        if has_altered:  # a migration that puts a trigger back as it was would also restore the version that was read
            return 0
        return RETRY_SECONDS if refusals or unconfirmed or self._survey.is_provisional else JUDGE_SECONDS

    def _newly_without_twins(self, verdicts: list[Verdict]) -> list[str]:
        """Return their labels.  A server's list can lack a trigger that is being replaced, so it is read again."""
        now, labels = self._clock.monotonic(), (each.trigger.label for each in verdicts if each.lacks_twin)
        self._twins_missed_at = {label: self._twins_missed_at.get(label, now) for label in labels}
        return [label for label, since in self._twins_missed_at.items() if now < since + RETRY_SECONDS]

    def _set_guards(self, connector: Connector, verdicts: list[Verdict]) -> tuple[list[str], bool]:
        """Returns what was refused, and whether a trigger was altered."""
        triggers, refusals, holds, has_altered = connector.triggers(), [], dict[str, str](), False
        try:
            if verdicts:
                triggers.recover()
        except GuardRefused as error:
            refusals.append(f"A trigger in {self._system.name} is only half replaced. {error}")
        changes = self._without_those_that_wait(advice.wanted_guards(self._system, verdicts))
        guarded = [each.trigger for each in verdicts if each.trigger.is_guarded]
        self._inventory.note(*map(_guard_of, [*guarded, *(each.trigger for each, is_wanted in changes if is_wanted)]))
        labels = {trigger.label for trigger in guarded}
        for verdict, is_wanted in changes:
            subject = advice.subject(self._system, verdict)
            try:
                triggers.set_guard(verdict.trigger, is_wanted=is_wanted)
            except GuardRefused as error:
                refusals.append(advice.refused(self._system, verdict, str(error), is_wanted=is_wanted))
                holds |= dict.fromkeys(
                    verdict.set_off_by if is_wanted and not verdict.is_optional else (), refusals[-1]
                )
            else:
                has_altered = True
                (labels.add if is_wanted else labels.discard)(verdict.trigger.label)
                self._inventory.forget(*([] if is_wanted else [_guard_of(verdict.trigger)]))
                log.info("%s %s.", subject, f"has got a guard: {verdict.reason}" if is_wanted else "has lost its guard")
        self._holds = holds
        self._tell_mappers_of_checks(verdicts, labels)
        return refusals, has_altered

    def _without_those_that_wait(self, changes: list[tuple[Verdict, bool]]) -> list[tuple[Verdict, bool]]:
        """Only the main hub knows what all partitions have delivered, so it alone takes a needed guard out."""
        config = self._pipeline.config
        leaving = (each for each, is_wanted in changes if not is_wanted)
        needed = {each.trigger.label for each in leaving if each.needs_guard and not each.is_optional}
        given_up = () if self._system.guard_triggers else {*needed, *(self._notes.get(GIVEN_UP) or ())}
        self._note(GIVEN_UP, sorted(given_up) or None)
        if self._is_drained or not needed:
            return changes
        if self._drain is None and config.partition is None:
            self._drain = Drain(self._pipeline.state, config.whole.entities)
        return [change for change in changes if change[0].trigger.label not in needed]

    def _hold_unguarded_writes(self, verdicts: list[Verdict]) -> dict[str, str]:
        """Returns a warning for each trigger that gives up a needed guard, by its label."""
        labels, warnings = self._notes.get(GIVEN_UP) or (), {}
        for each in (each for each in verdicts if each.needs_guard and each.trigger.label in labels):
            is_out = self._is_drained or not each.trigger.is_guarded
            warnings[each.trigger.label] = advice.given_up(self._system, each, is_out=is_out)
            self._holds |= dict.fromkeys(each.set_off_by if is_out else (), warnings[each.trigger.label])
        return warnings

    def _computed_only_here(self, connector: Connector) -> dict[str, set[str]]:
        """By flow, the computed fields that are ordinary columns in a two-way copy.  They act like stamps."""
        config, name, found = self._pipeline.config, self._system.name, {}
        for flow in (flow for flow in config.flows_of(name) if flow.outbound and config.two_way(flow)):
            copies = (each for each in config.flows_about(flow.entity) if each.table_like == name and each.inbound)
            kinds = {_kind(config.systems[each.system].type) if each.schema == "whole" else "" for each in copies}
            if kinds - {_kind(self._system.type)} and (table := connector.catalogue().table(flow.resource)):
                computed = [column.name.lower() for column in table.columns if column.computed]
                found[flow.name] = {field for column in computed for field in fields_in(flow, column)}
        return found

    def _apply_stamps(self, verdicts: list[Verdict], computed: dict[str, set[str]]) -> None:
        kept = (each.trigger for each in verdicts if each.trigger.kind == "column" and each.needs_guard)
        tables = grouped(kept, lambda column: column.table)
        self._note(KEPT_COLUMNS, {table: [each.name for each in found] for table, found in tables.items()} or None)
        stamped = grouped((effect for each in verdicts for effect in each.stamped), lambda effect: effect.entity)
        by_flow = {}
        for flow in self._pipeline.config.flows_of(self._system.name):
            if fields := {effect.field for effect in stamped.get(flow.entity, ())}.union(computed.get(flow.name, ())):
                by_flow[flow.name] = sorted(fields)
        self._note(STAMPED, by_flow or None)
        self._tell_mappers_of_stamps()

    def _tell_mappers_of_stamps(self) -> None:
        by_flow = self._notes.get(STAMPED) or {}
        for flow in self._pipeline.config.flows_of(self._system.name):
            self._pipeline.routes[flow.name].mapper.stamped_fields = frozenset(by_flow.get(flow.name, ()))

    def _tell_mappers_of_checks(self, verdicts: list[Verdict], guarded: set[str]) -> None:
        config, checks = self._pipeline.config, [each for each in verdicts if each.trigger.check]
        for flow in config.flows_of(self._system.name):
            self._pipeline.routes[flow.name].mapper.checks = advice.checks_of(config, flow, checks, guarded)

    def _note(self, name: str, value: object) -> None:
        if self._notes.get(name) != value:
            self._notes.put(name, value)

    def _warn(self, warnings: list[str]) -> None:
        """The hubs of partitions leave that to the main one."""
        config = self._pipeline.config
        self.worker.warn([config.redact(text) for text in warnings[:WARNINGS_MAX] if config.partition is None])


def _guard_of(trigger: Trigger) -> HubObject:
    return HubObject(RULE_GUARD if trigger.kind == "rule" else GUARD, trigger.name, trigger.table, is_shared=True)


def _kind(system_type: str) -> str:
    return "mysql" if system_type == "mariadb" else system_type
