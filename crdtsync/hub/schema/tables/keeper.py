"""The task that creates and alters the tables of one system.  The system's other tasks wait for its first look."""

from __future__ import annotations

import logging
import math
from collections import defaultdict
from collections.abc import Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial
from typing import NamedTuple

import msgspec

from crdtsync.hub.config.checks import connector_with_state, new_connector
from crdtsync.hub.config.renames import stored_namings
from crdtsync.hub.connector import Connector, Unavailable
from crdtsync.hub.connectors import sql
from crdtsync.hub.kit.alterations import alterations_of
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.kit.catalogue import (
    Catalogue,
    Column,
    ObjectId,
    SchemaRefused,
    TableDefinition,
    one_look,
    tables_named,
)
from crdtsync.hub.kit.data_versions import data_version
from crdtsync.hub.operations import actions
from crdtsync.hub.rules.identity.checks import require_known
from crdtsync.hub.rules.migrations.changes import holds_all_of
from crdtsync.hub.rules.migrations.holds import HOLDS, HoldReader
from crdtsync.hub.schema.tables import declared, dropped_columns, dropped_tables
from crdtsync.hub.schema.tables.awaited_keys import (
    AwaitedKeys,
    awaits_large_copy,
    may_await_unique_keys,
    with_coming_keys,
    without_awaited_keys,
)
from crdtsync.hub.schema.tables.choice import Scope
from crdtsync.hub.schema.tables.closest import Rules, detailed, without_triggers
from crdtsync.hub.schema.tables.conversions import Conversions
from crdtsync.hub.schema.tables.copier import Copier
from crdtsync.hub.schema.tables.copies import Copies, successions
from crdtsync.hub.schema.tables.differences import Differences
from crdtsync.hub.schema.tables.earlier_changes import EarlierChanges
from crdtsync.hub.schema.tables.erasures import RetainedTables
from crdtsync.hub.schema.tables.keys import Keys, note_keys_at_risk, with_keys_of_model
from crdtsync.hub.schema.tables.known import Known
from crdtsync.hub.schema.tables.likeness import Likeness, new_tables
from crdtsync.hub.schema.tables.new_keys import NewKeys
from crdtsync.hub.schema.tables.questions import Cases
from crdtsync.hub.schema.tables.renaming import Renames, is_unnoted, returning_columns
from crdtsync.hub.schema.tables.retries import RETRY_SECONDS_MAX
from crdtsync.hub.schema.tables.sequences import interleave_new_tables, set_new_sequences, skip_ids_of_model
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import Worker, WorkerContext
from crdtsync.hub.store import state
from crdtsync.hub.store.feeds import Changes
from crdtsync.hub.store.first_copies import COPIED, INCOMPLETE, REFUSED_KEYS, has_had_first_copy
from crdtsync.hub.store.logs import verifications
from crdtsync.hub.tasks.activity import Poll
from crdtsync.hub.tasks.lifecycle import conditions
from crdtsync.hub.tasks.lifecycle.conditions import Reason
from crdtsync.hub.tasks.steps import Signal, Steps, Wait

log = logging.getLogger("crdtsync.hub")

GLANCE_SECONDS = 1.0
LOOK_SECONDS = 2.0  # between two looks, or longer if they are slow
LOOK_SECONDS_MAX = 60.0
SECONDS_PER_TABLE = 0.2  # or longer if there are many tables
REST_FACTOR = 25  # times as long as a look has taken
BUSY_REST_FACTOR = 3  # the same before a look that a glance calls for
QUIET_FACTOR = 5  # times `LOOK_SECONDS_MAX`, while glances find no change
IDLE_SECONDS_MAX = 3600.0  # between two looks while no schema of a server changes
VANISHED_SECONDS = 10.0  # for which a table may be missing, as in a migration, before it is created again
SECOND_RETRY_SECONDS = 15.0  # for the refusals that were still under way when a schema changed
WARNINGS_MAX = 50


def table_keeper(pipeline: Pipeline, context: WorkerContext, system: str) -> TableKeeper | None:
    """Return a keeper if the system's flows need one."""
    flows = [flow for flow in pipeline.config.flows_of(system) if flow.outbound and not flow.dry_run]
    flows = [flow for flow in flows if flow.table_like or flow.all_columns]
    if not (flows or declared.declaring_flows(pipeline.config, system)) or not new_connector(
        pipeline.config, system
    ).can("catalogue"):
        return None
    return TableKeeper(pipeline, context, system, flows)


class Glance(NamedTuple):
    """It changes when a whole schema may have work to do."""

    versions: list[str]  # of the schemas of the system and of its models
    unfilled: int  # the number of flows before their first copy
    paused: list[str]


class InterruptingWorker(Worker):
    """An index can take hours, for which neither a stop nor the next keeper should wait."""

    catalogue: Catalogue | None = None  # the one in use

    def stop(self) -> None:
        super().stop()
        if (catalogue := self.catalogue) is not None:
            catalogue.interrupt()


class TableKeeper:
    def __init__(self, pipeline: Pipeline, context: WorkerContext, system: str, flows: list[Flow]) -> None:
        self._pipeline, self._store, self._system, self._flows = pipeline, pipeline.state, system, flows
        lane = "" if any(flow.schema == "whole" for flow in flows) else f"care/{system}"  # an index is one step
        self.worker = InterruptingWorker(context, f"tables/{system}", self._run, system, lane=lane)
        self.has_begun = False
        self._model_systems: dict[str, Connector] = {}
        self._missing_since: dict[str, float] = {}  # by flow
        self._copiers: dict[str, Copier] = {}  # by the model's system, once a table is copied exactly
        self._second_retries: dict[str, tuple[float, list[Flow]]] = {}  # likewise: when, and of which flows
        self._retried_version = ""  # of the system's schema, when its dead letters were last tried again
        self._last_read: tuple[str, dict[str, TableDefinition | None]] = "", {}  # see `_definitions`
        self._rules, self._awaited_keys = Rules(self._store), AwaitedKeys(pipeline.config, self._store, flows)
        self._unfilled = [flow for flow in flows if flow.schema == "whole"]  # before their first copy
        self.worker.details[INCOMPLETE] = [flow.name for flow in self._unfilled if self._is_incomplete(flow)]
        self._tracker, self._holds, self._migrated = context.tracker(system), HoldReader(self._store), Signal()
        self._models = sorted({flow.table_like for flow in flows} - {""})
        self._earlier_changes = {model: EarlierChanges(context, model) for model in self._models}
        self._cases, self._conversions = Cases(self._store, system), Conversions(self._fitted)
        self._retained = RetainedTables(pipeline, self.worker, system)
        self._new_keys = NewKeys(lambda flow: (self._likeness(flow), self._model_catalogue(flow)))
        self._is_blocked = False  # a copy may refuse or delete rows that its model keeps
        self._is_unfinished = False  # a migration is under way, or a table has yet to follow one
        self._unfinished_since = math.inf
        systems = [context.activity(name) for name in (system, *self._models)]
        self._glance_poll, self._look_poll = Poll(systems), Poll(systems, pause_max=IDLE_SECONDS_MAX)
        self._retry_poll = Poll(systems, follows_rows=True)  # other rows may end what it warns of
        self._glanced_versions: list[str] = []

    def reason_to_wait(self) -> Reason | None:
        """The check of the tasks that use the tables."""
        return None if self.has_begun else conditions.TABLES.about(self._system)

    def _run(self, worker: Worker) -> Steps[None]:
        """A look reads every table.  Between two, a glance at what is cheap to read may call for one."""
        clock, seen, look_at = self._pipeline.clock, None, 0.0
        migrations = Changes(self._store, HOLDS, self._migrated)
        try:
            while not worker.stopping:
                if self._retained.erase_forgotten():
                    seen = None  # a look brings the warnings up to date
                started, catalogue = clock.monotonic(), worker.connector.catalogue()
                self.worker.catalogue = catalogue
                self._migrated.clear()
                migrations.take()
                now = self._glance(catalogue) if self.has_begun else None, self._looks_of_trackers()
                rest = REST_FACTOR * (clock.monotonic() - started)
                self._awaited_keys.note_versions(now[0].versions if now[0] else [])
                if now != seen or (started >= look_at and self._may_have_work()) or self._is_retry_due():
                    self._look(catalogue)
                    self._begin()
                    self._glance_poll.repeat()
                    seen, spent = now, clock.monotonic() - started
                    look_at, rest = clock.monotonic() + self._pause(spent, now[0]), self._busy_rest(spent)
                for model, (due, flows) in list(self._second_retries.items()):
                    if due <= started:
                        self._retry_refused(flows)
                        del self._second_retries[model]
                worker.succeeded()
                yield from self._rest(min(max(GLANCE_SECONDS, rest), LOOK_SECONDS_MAX))
        finally:
            migrations.close()
            while self._model_systems:
                self._model_systems.popitem()[1].close()

    def _may_have_work(self) -> bool:
        poll = self._retry_poll if self.worker.details.get("warnings") else self._look_poll
        is_waiting = self._missing_since or self._unfilled or self.worker.details[INCOMPLETE]
        return poll.take() or self._is_unfinished or bool(is_waiting or self.worker.details.get(REFUSED_KEYS))

    def _is_retry_due(self) -> bool:
        return self._awaited_keys.is_retry_due or any(each.is_retry_due for each in self._copiers.values())

    def _begin(self) -> None:
        """Let the system's other tasks start."""
        if not self.has_begun:
            self.has_begun = True
            self.worker.context.changed.set()

    def _rest(self, seconds: float) -> Steps[None]:
        """The end of the last first copy ends it, for the indexes and foreign keys.  So does a migration."""
        clock, copied = self._pipeline.clock, Signal()
        if not (self._unfilled and (self._copiers or self._rules.is_used)):
            yield Wait(self._migrated, seconds)
            return
        deadline, waiting = clock.monotonic() + seconds, list(self._unfilled)
        with closing(Changes(self._store, COPIED, copied)) as changes, self._migrated.passed_on_to(copied):
            while not (self.worker.stopping or self._migrated.is_set) and clock.monotonic() < deadline:
                copied.clear()
                changes.take()
                while waiting and has_had_first_copy(self._store, waiting[-1]):
                    waiting.pop()
                if not waiting:
                    return
                yield Wait(copied, deadline - clock.monotonic())

    def _busy_rest(self, spent: float) -> float:
        """During a first copy a long look has built indexes, and those of the next table should not wait for that."""
        rest = BUSY_REST_FACTOR * spent
        return min(rest, SECONDS_PER_TABLE * len(self._flows)) if self._unfilled else rest

    def _pause(self, spent: float, glance: Glance | None) -> float:
        """Until the next look.  It is long if a glance would notice all that can give the keeper work."""
        now = self._pipeline.clock.monotonic()
        self._unfinished_since = min(self._unfinished_since, now) if self._is_unfinished else math.inf
        if self._is_unfinished:  # a table waits for the next look, so the rest grows only while that lasts
            rest = min(REST_FACTOR * spent, (now - self._unfinished_since) / 4)
            return min(max(LOOK_SECONDS, rest), LOOK_SECONDS_MAX)
        is_waiting = self._missing_since or self._rules.is_used or self.worker.details.get("warnings")
        if glance is not None and all(glance.versions) and not is_waiting:
            return QUIET_FACTOR * LOOK_SECONDS_MAX
        return min(max(LOOK_SECONDS, SECONDS_PER_TABLE * len(self._flows), REST_FACTOR * spent), LOOK_SECONDS_MAX)

    def _glance(self, catalogue: Catalogue) -> Glance | None:
        """None unless a whole schema is copied."""
        if not (self._copiers or self._rules.is_used):
            return None
        self._unfilled = [flow for flow in self._unfilled if not has_had_first_copy(self._store, flow)]
        if self._glance_poll.take():
            self._glanced_versions = self._versions(catalogue)
        return Glance(self._glanced_versions, len(self._unfilled), list(self._store.bucket.keys(state.PAUSED)))

    def _looks_of_trackers(self) -> list[object]:
        """It changes when a migration has been noted in the system or in one of its models, or a person answers."""
        holds = [(each.looks, each.held) for each in map(self._holds.of, (self._system, *self._models))]
        replaced = [successions(self._store, name) for name in self._models if name in self._pipeline.config.followed]
        return [holds, replaced, self._cases.closed_conflicts()]

    def _versions(self, catalogue: Catalogue) -> list[str]:
        return [
            catalogue.schema_version(),
            *(each.catalogue().schema_version() for each in self._model_systems.values()),
        ]

    def _look(self, catalogue: Catalogue) -> None:
        self._cases.lapse_without_table({flow.entity for flow in self._flows})
        self._cases.take_answers()
        self._retained.remove_outdated(catalogue)
        copies = Copies(
            self._pipeline, self.worker, self._system, catalogue, self._cases, self._retained, self._note_keys_at_risk
        )
        dropped_tables.follow(copies)
        if not self.has_begun:
            self._tracker.release_if_unread()
            declared.create_tables(self._pipeline.config, self._store, self._system, catalogue)
        incomplete = {flow.name for flow in self._unfilled if not has_had_first_copy(self._store, flow)}
        tables = self._take_all(self._flows, self._definitions(catalogue))
        # The tables that exist need no model, so they do not wait for one that is down.
        if not self.has_begun and any(self._known(flow).copied for flow in self._flows if flow.resource in tables):
            self._begin()
        wanted = [flow for flow in self._flows if flow.table_like and not self._store.is_paused(flow.name)]
        revisions = self._due_revisions(catalogue, wanted)
        likenesses, unsettled, warnings = self._settled(copies, wanted, tables)
        self._is_unfinished = bool(unsettled)
        if self._has_outdated_names() or self._make_room(copies, wanted, likenesses, tables):
            return
        likenesses = [each for each in likenesses if each.flow.resource in tables or self._is_due(each.flow)]
        keys = self._loosen_keys(catalogue, [each for each in likenesses if each.flow.resource in tables], tables)
        absent = [each.flow for each in likenesses if each.flow.resource not in tables]
        exact = self._copy_exactly(catalogue, likenesses, tables)
        present = [each for each in likenesses if each.flow.resource in tables]
        if missing := [each for each in likenesses if each.flow.resource not in tables and each.flow.name not in exact]:
            tables |= self._create(copies, missing, present, tables)
        interleave_new_tables(self._pipeline.config, self._store, self._system, absent)
        self._is_blocked = keys.refusals.has_any
        for each in present:
            keys.restore(each, [] if each.flow.name in exact else present, tables)
        lacking = self._awaited_keys.add(copies, present, tables)
        warnings += [text for texts in lacking.values() for text in texts]
        for each in present:
            warnings += self._follow(copies, each, tables[each.flow.resource], is_exact=each.flow.name in exact)
        for model, copier in self._copiers.items():
            copier.converted = copies.converted
            warnings += copier.warnings
            self._is_blocked |= copier.is_blocked
            self._is_unfinished |= copier.awaits_changes
            late = copier.tables_lacking_keys
            ours = (each for each in present if each.flow.table_like == model and each.model.name in late)
            lacking |= {each.flow.name: [late[each.model.name]] for each in ours}
        closest = [each for each in likenesses if each.flow.schema == "whole" and each.flow.name not in exact]
        warnings += self._follow_rules(catalogue, closest, tables)
        for each in present:
            earlier = self._earlier_changes[each.flow.table_like]
            dropped_columns.follow(copies, each, tables[each.flow.resource], earlier)
        self._take_alterations(copies, tables)
        warnings = [*keys.refusals.warnings, *keys.warnings, *warnings, *copies.refusals.warnings]
        self.worker.warn([*warnings, *self._retained.warnings()][:WARNINGS_MAX])
        self._retry_after_migration(catalogue, exact)
        self._note_complete([each.flow for each in present], incomplete | lacking.keys())
        self._note_refused_keys(lacking)
        self._finish(copies, {each: revisions[each] for each in revisions.keys() - unsettled - copies.waiting})

    def _note_complete(self, present: list[Flow], incomplete: set[str]) -> None:
        """Until a look has given its table all keys and indexes, the status shows a flow as copying."""
        complete = set()
        for flow in present:
            if (known := self._known(flow)).lacks_keys and flow.name not in incomplete:
                self._note(flow, msgspec.structs.replace(known, lacks_keys=False))
            if flow.name not in incomplete or not known.is_ours:
                complete.add(flow.name)
        self.worker.details[INCOMPLETE] = [name for name in self.worker.details[INCOMPLETE] if name not in complete]

    def _note_refused_keys(self, lacking: dict[str, list[str]]) -> None:
        """Publish the first warning about the keys of each flow's table, which `hub remove` shows."""
        retry = f"A running hub tries again within {RETRY_SECONDS_MAX / 60:.0f} minutes."
        refused = [(name, f"{texts[0]} {retry}") for name, texts in lacking.items() if any(texts)]
        self.worker.details[REFUSED_KEYS] = dict(refused[:WARNINGS_MAX])

    def _is_incomplete(self, flow: Flow) -> bool:
        """Return whether the flow's table may still lack keys.  One without a model gets none from the hub."""
        return bool(flow.table_like) and (self._known(flow).lacks_keys or not has_had_first_copy(self._store, flow))

    def _finish(self, copies: Copies, revisions: dict[str, int]) -> None:
        self._is_unfinished |= self._is_blocked or copies.is_unfinished or copies.refusals.has_any
        if not self._is_blocked:
            self._tracker.note_followed(revisions)
        notes = [text for copier in self._copiers.values() for text in copier.notes]
        self.worker.details["notes"] = [*notes, *copies.notes[:WARNINGS_MAX]]

    def _make_room(
        self, copies: Copies, flows: list[Flow], likenesses: list[Likeness], tables: dict[str, TableDefinition]
    ) -> bool:
        """Take away what a model's new columns and keys replace.  Returns whether that has altered a table."""
        self._new_keys.follow(copies, flows)
        for each in (each for each in likenesses if each.flow.resource in tables):
            dropped_columns.make_room(copies, each, tables[each.flow.resource])
        return self._take_alterations(copies, tables)

    def _take_alterations(self, copies: Copies, tables: dict[str, TableDefinition]) -> bool:
        """Returns whether there were any.  Another look is due at once then."""
        changed, copies.changed = copies.changed, []
        if changed:
            copies.catalogue.forget()
            tables |= self._read_tables(copies.catalogue, changed)
            self.worker.context.schema_changes[self._system] += 1
            self._retry_refused(changed)
            self._is_unfinished = True
        return bool(changed)

    def _read_tables(self, catalogue: Catalogue, flows: Sequence[Flow]) -> dict[str, TableDefinition]:
        """Those that exist, by their resource."""
        return self._take_all(flows, tables_named(catalogue, (flow.resource for flow in flows)))

    def _definitions(self, catalogue: Catalogue) -> dict[str, TableDefinition | None]:
        """Of all its tables.  They are read again after any commit, since the schema's version misses some changes."""
        if not (version := data_version(catalogue, self._pipeline.clock)) or version != self._last_read[0]:
            self._last_read = version, tables_named(catalogue, (flow.resource for flow in self._flows))
        return self._last_read[1]

    def _take_all(self, flows: Sequence[Flow], found: dict[str, TableDefinition | None]) -> dict[str, TableDefinition]:
        for flow in flows:
            self._take(flow, found[flow.resource])
        return {resource: table for resource, table in found.items() if table is not None}

    # -- migrations

    def _due_revisions(self, catalogue: Catalogue, flows: Sequence[Flow]) -> dict[str, int]:
        """By entity, the revisions of the models that this look is about to follow."""
        followed, due = self._holds.of(self._system).followed, {}
        for flow in flows:
            if (revision := self._holds.of(flow.table_like).revisions.get(flow.entity, 0)) > followed.get(
                flow.entity, 0
            ):
                due[flow.entity] = revision
                self._model_catalogue(flow).forget()
                catalogue.forget()
        return due

    def _has_outdated_names(self) -> bool:
        """Then the hub is about to start all tasks again."""
        running, systems = self._pipeline.config.namings, {self._system, *self._models}
        return any(stored_namings(self._store, name) != [e for e in running if e.system == name] for name in systems)

    def _settled(
        self, copies: Copies, flows: Sequence[Flow], tables: dict[str, TableDefinition]
    ) -> tuple[list[Likeness], set[str], list[str]]:
        """Follow renames.  Returns the tables that may be altered now, the entities of the others, and warnings."""
        config, likenesses, unsettled = self._pipeline.config, [], set()
        renames = Renames(config, self._store, self._tracker, copies.catalogue, self._before_rename)
        is_outdated = self._has_outdated_names()
        for flow, likeness in zip(flows, self._likenesses(flows), strict=True):
            reader, table = config.model_of(flow), tables.get(flow.resource)
            assert reader is not None
            is_held = any(flow.entity in self._holds.of(name).held for name in (flow.system, flow.table_like))
            is_unknown = is_unnoted(self._store, reader, likeness.model if likeness else None)
            is_unknown |= self._is_unnoted(flow, table) and (table is not None or renames.is_due(flow))
            if is_held or is_unknown or is_outdated or (likeness and renames.follow(likeness, table)):
                unsettled.add(flow.entity)
            elif likeness:
                likenesses.append(likeness)
            elif table is not None:
                dropped_tables.detach(copies, flow, table)
        renames.finish()
        # A foreign key names its parent, in the model perhaps by another name than in the copy.
        parents = {flow.resource for flow in flows if flow.entity in unsettled}
        for each in likenesses if parents else ():
            if (table := tables.get(each.flow.resource)) and any(key.table in parents for key in table.foreign_keys):
                unsettled.add(each.flow.entity)
        return [each for each in likenesses if each.flow.entity not in unsettled], unsettled, renames.warnings

    def _is_unnoted(self, flow: Flow, table: TableDefinition | None) -> bool:
        return self._pipeline.routes[flow.name].two_way and is_unnoted(self._store, flow, table)

    def _before_rename(self, flow: Flow, column: str, name: str) -> None:
        if self._known(flow).is_exact:
            copier = self._copiers.get(flow.table_like) or Copier(self._store, self._system, flow.table_like)
            copier.note_rename(flow.resource, column, name)

    def _loosen_keys(self, catalogue: Catalogue, present: list[Likeness], tables: dict[str, TableDefinition]) -> Keys:
        """Brings `tables` up to date."""
        keys = Keys(self._pipeline.config, self._store, catalogue)
        keys.loosen(present, tables)
        if keys.changed:
            catalogue.forget()
            tables |= self._read_tables(catalogue, keys.changed)
            self.worker.context.schema_changes[self._system] += 1
            self._retry_refused(keys.changed)
        return keys

    def _widen(self, catalogue: Catalogue, flow: Flow, differences: Differences) -> None:
        for column, model in list(differences.too_narrow()):
            try:
                if holds_all_of(model, column):
                    if column.dialect == "mysql":
                        self._note_keys_at_risk()
                    alterations_of(catalogue).widen_column(flow.resource, model)
                    differences.note_widened(model)
                    log.info("%s: widened the column %s of %s", self._system, column.name, flow.resource)
                    self._retry_refused([flow])
            except SchemaRefused as error:
                self._is_blocked |= error.is_passing

    def _note_keys_at_risk(self) -> None:
        tables = {name: table for name, table in self._last_read[1].items() if table is not None}
        note_keys_at_risk(self._store, self._system, self._flows, tables)

    # -- what is stored

    def _known(self, flow: Flow) -> Known:
        return Known.load(self._store, flow)

    def _note(self, flow: Flow, known: Known) -> None:
        known.save(self._store, flow)

    def _take(self, flow: Flow, table: TableDefinition | None) -> None:
        """Let the flow write the columns that its table has, and have it deliver what those lack."""
        known = self._known(flow)
        self._tracker.keys.note(flow, table, is_copy=known.is_ours)
        if table is None:
            if (
                known.columns
                and flow.table_like
                and flow.name not in self._missing_since
                and not self._is_renamed(flow)
            ):
                self._note_vanished(flow)
            return
        self._missing_since.pop(flow.name, None)
        if self._tracker.note_repeated_renames(flow, table):
            return
        mapper, names = self._pipeline.routes[flow.name].mapper, [column.name for column in table.columns]
        columns = list(map(flow.first_name, names))
        if is_in_doubt := self._is_unnoted(flow, table) or self._is_renaming(flow, known, columns):
            names += map(flow.column_for, known.columns)  # a write fails, rather than lose the value of a renamed one
            names = list(set(names) - returning_columns(self._store, flow, table))
        if not (flow.map or sql.transforms_out(flow)):
            mapper.table_columns = frozenset(names)
        if is_in_doubt:
            return
        if known.is_incomplete or (known.columns and set(columns) - set(known.columns)):
            actions.backfill(self._store, flow.name, "out")
        elif set(known.columns) - set(columns):
            self._retry_refused([flow])
        self._note(flow, msgspec.structs.replace(known, columns=columns, is_incomplete=False))

    def _is_renamed(self, flow: Flow) -> bool:
        """Whether a table that is missing has the new name of its model, or the flows are about to get new names."""
        reader, catalogue = self._pipeline.config.model_of(flow), self.worker.connector.catalogue()
        if flow.follow_renames and reader and reader.resource != flow.resource and catalogue.table(reader.resource):
            return True
        if self._is_unnoted(flow, None):  # the stream has yet to report it
            self._tracker.look(catalogue)
        return self._tracker.is_outdated

    def _is_renaming(self, flow: Flow, known: Known, columns: list[str]) -> bool:
        """Whether a column has the new name of its model, which the flow has yet to get."""
        reader = self._pipeline.config.model_of(flow) if flow.follow_renames and known.is_ours else None
        gone = set(known.columns) - set(columns)
        return reader is not None and any(reader.renamed.get(name) in columns for name in gone)

    def _note_vanished(self, flow: Flow) -> None:
        """After a gap of this kind, only a person can have the missing rows deleted elsewhere."""
        self._missing_since[flow.name] = self._pipeline.clock.monotonic()
        reason = f"The table {flow.resource} has vanished from {self._system}."
        if self._migrates_itself(flow):
            log.warning("%s Its rows wait until it is back, or %s has had the same migration.", reason, flow.table_like)
        else:
            log.warning("%s The hub creates it again unless it is back in %.0f s.", reason, VANISHED_SECONDS)
        with self._pipeline.lock:
            for reader in self._pipeline.config.flows_of(self._system):
                if reader.inbound and reader.verify and reader.resource == flow.resource:
                    verifications.note_gap(self._store, reader.name, "restored", reason)

    def _retry_after_migration(self, catalogue: Catalogue, exact: set[str]) -> None:
        """The system's own migration may have removed the rule that has refused a row.  A copier sees to `exact`."""
        flows = [flow for flow in self._flows if flow.name not in exact]
        has_letters = next(iter(self._store.bucket.keys(state.DEAD_LETTERS)), None) is not None
        if flows and has_letters and (version := catalogue.schema_version()) != self._retried_version:
            self._retry_refused(flows)
            if self._retried_version:
                self._second_retries[self._system] = self._pipeline.clock.monotonic() + SECOND_RETRY_SECONDS, flows
            self._retried_version = version

    def _retry_refused(self, flows: Sequence[Flow]) -> None:
        keys: dict[str, list[str]] = defaultdict(list)
        for _, letter in self._store.rows.items(state.DEAD_LETTERS):
            if letter["kind"] == "delivery":
                keys[letter["flow"]].append(letter["key"])
        for flow in flows:
            for some in chunks(keys[flow.name], flow.batch_size):
                actions.deliver_again(self._store, flow.name, some)

    # -- the models

    def _model_catalogue(self, flow: Flow) -> Catalogue:
        if flow.table_like not in self._model_systems:
            model = connector_with_state(self._pipeline.config, flow.table_like, self._store)
            self._model_systems[flow.table_like] = model  # first, so that it is closed after a doubt
            require_known(self._store, model)
        return self._model_systems[flow.table_like].catalogue()

    def _likeness(self, flow: Flow) -> Likeness | None:
        return self._likenesses([flow])[0]

    def _likenesses(self, flows: Sequence[Flow]) -> list[Likeness | None]:
        """A flow has None if its model is missing, which the flow that reads it reports."""
        found: list[Likeness | None] = []
        with ExitStack() as looks:
            for flow in flows:
                model_flow = self._pipeline.config.model_of(flow)
                assert model_flow is not None
                try:
                    looks.enter_context(one_look(catalogue := self._model_catalogue(flow)))
                    model = catalogue.table(model_flow.resource)
                except Unavailable as error:
                    raise Unavailable(f"The tables of {flow.table_like} cannot be looked at. {error}") from None
                if model is None or not model.columns:
                    found.append(None)
                else:
                    self._let_write(model_flow, model)
                    found.append(Likeness.of(self._pipeline.config, flow, model_flow, model))
        return found

    def _let_write(self, model_flow: Flow, model: TableDefinition) -> None:
        """Rows with a model's new column may come back to it before its own keeper has noticed that column."""
        route = self._pipeline.routes.get(model_flow.name)
        if route is not None and (columns := route.mapper.table_columns) is not None:
            new = {column.name for column in model.columns} - columns
            route.mapper.table_columns = columns | (new and new - returning_columns(self._store, model_flow, model))

    def _fitted(self, likeness: Likeness) -> Likeness:
        model = self._model_catalogue(likeness.flow)
        return detailed(replace(likeness, model=model.fitted(likeness.model)), model)

    # -- exact copies

    def _copy_exactly(
        self, catalogue: Catalogue, likenesses: list[Likeness], tables: dict[str, TableDefinition]
    ) -> set[str]:
        """Brings `tables` up to date.  Returns the flows whose tables are exact copies, or soon will be."""
        scopes: dict[str, Scope] = defaultdict(Scope)
        for each in likenesses if any(flow.schema == "whole" for flow in self._flows) else ():
            flow = each.flow
            scopes[flow.table_like].add(self._pipeline.config, each, tables.get(flow.resource), self._known(flow))
        models = [model for model, scope in scopes.items() if scope.exact or scope.formerly_exact]
        self._copiers = {each: self._copiers.get(each) or Copier(self._store, self._system, each) for each in models}
        for model in models:
            self._copy_from(catalogue, model, scopes[model], tables)
        return {scope.likenesses[name].flow.name for scope in scopes.values() for name in scope.exact}

    def _copy_from(self, catalogue: Catalogue, model: str, scope: Scope, tables: dict[str, TableDefinition]) -> None:
        """Takes the tables that cannot be exact out of the scope."""
        copier = self._copiers[model]
        if copier.refresh(catalogue, self._model_systems[model].catalogue()):
            # A row that was refused may have come before its partition, or before its value of an enum.
            flows = [scope.likenesses[name].flow for name in sorted(scope.exact)]
            self._retry_refused(flows)
            self._second_retries[model] = self._pipeline.clock.monotonic() + SECOND_RETRY_SECONDS, flows
        scope.exact = {name for name in scope.exact if copier.can_copy(name)}
        scope.withheld |= copier.columns_beyond({name: each.model for name, each in scope.likenesses.items()})
        new = [name for name in scope.exact if scope.likenesses[name].flow.resource not in tables]
        scope.exact -= copier.with_broken_references(new, scope, self._model_systems[model].catalogue())
        missing = [each for name in sorted(scope.exact) if (each := scope.likenesses[name]).flow.resource not in tables]
        self._note_creation(missing, is_exact=True)
        large = (each for each in self._large(catalogue, missing) if may_await_unique_keys(self._pipeline.config, each))
        copier.large_tables.update(each.model.name for each in large)
        waiting = {flow.name for flow in self._unfilled if not has_had_first_copy(self._store, flow)}
        unfilled = {name for name, each in scope.likenesses.items() if each.flow.name in waiting}
        set_ranges = partial(set_new_sequences, self._pipeline.config, self._store, self._system, catalogue)
        if made := copier.copy(catalogue, scope, unfilled, self._earlier_changes[model], set_ranges):
            changed = scope.exact.intersection(id.table for id in made)
            tables |= self._read_tables(catalogue, [scope.likenesses[name].flow for name in sorted(changed)])
            self.worker.context.schema_changes[self._system] += 1
        for each in missing:
            id = ObjectId.of_table(each.model.name)
            if each.flow.resource not in tables and not copier.is_coming(id):
                scope.exact = scope.exact - {id.name}
                self._note(
                    each.flow, msgspec.structs.replace(self._known(each.flow), refusal=copier.reason_against(id))
                )

    # -- the closest copies

    def _follow_rules(
        self, catalogue: Catalogue, likenesses: list[Likeness], tables: dict[str, TableDefinition]
    ) -> list[str]:
        """Returns the warnings."""
        ours = [each for each in likenesses if each.flow.resource in tables and self._known(each.flow).is_ours]
        versions = self._versions(catalogue) if ours else []
        changed = [
            each.flow
            for each in ours
            if self._rules.follow(
                catalogue, self._model_catalogue(each.flow), versions, each, tables[each.flow.resource]
            )
        ]
        if changed:  # a row that was refused may have come before its value of an enum
            self.worker.context.schema_changes[self._system] += 1
            self._retry_refused(changed)
        self._is_blocked |= any(map(self._rules.is_blocked, ours))
        return [text for each in ours for text in self._rules.warnings(each)]

    # -- new tables

    def _is_due(self, flow: Flow) -> bool:
        since = self._missing_since.get(flow.name)
        if since is not None and self._migrates_itself(flow):
            return False
        return since is None or self._pipeline.clock.monotonic() - since >= VANISHED_SECONDS

    def _migrates_itself(self, flow: Flow) -> bool:
        """Then a table may be missing because its database was the first to rename or to drop it."""
        return flow.follow_renames and not self._known(flow).is_ours and has_had_first_copy(self._store, flow)

    def _create(
        self, copies: Copies, missing: list[Likeness], present: list[Likeness], tables: dict[str, TableDefinition]
    ) -> dict[str, TableDefinition]:
        config, catalogue, models = self._pipeline.config, copies.catalogue, self._model_systems
        fitted: list[Likeness] = []
        for name, model in models.items():
            with one_look(model.catalogue()):
                own = [self._fitted(each) for each in missing if each.flow.table_like == name]
            fitted += without_triggers(own, model)
        planned = new_tables(fitted, present, tables | self._parents(copies, fitted, present, tables))
        self._note_creation(missing, is_exact=False)
        large = self._large(catalogue, missing)
        catalogue.create_tables(without_awaited_keys(config, self._store, missing, large, planned, tables))
        for flow in (each.flow for each in large):
            skip_ids_of_model(config, flow, self.worker.connector, models[flow.table_like])
        log.info("%s: created the tables %s", self._system, ", ".join(table.name for table in planned))
        return self._read_tables(catalogue, [likeness.flow for likeness in missing])

    def _large(self, catalogue: Catalogue, missing: list[Likeness]) -> list[Likeness]:
        """Those that are to get some of their keys after their rows."""
        if not (missing and alterations_of(catalogue).completes_keys):
            return []
        is_large = partial(awaits_large_copy, self._pipeline.config, self._store)
        return [each for each in missing if is_large(each.flow, self._model_systems[each.flow.table_like])]

    def _parents(
        self, copies: Copies, children: list[Likeness], present: list[Likeness], tables: dict[str, TableDefinition]
    ) -> dict[str, TableDefinition]:
        """A foreign key needs the collation of its parent, and a unique key that the parent may still await."""
        referenced, parents = {key.table for each in children for key in each.model.foreign_keys}, {}
        for each in (each for each in present if each.model.name in referenced):
            table = copies.catalogue.detailed(tables[each.flow.resource])
            may_await = copies.alterations.completes_keys
            parents[each.flow.resource] = with_coming_keys(self._store, each, table) if may_await else table
        return parents

    def _note_creation(self, missing: list[Likeness], *, is_exact: bool) -> None:
        for likeness in missing:
            flow, known = likeness.flow, self._known(likeness.flow)
            copied = {flow.first_name(name): declared for name, declared in likeness.declared_types().items()}
            refusal = "" if is_exact else known.refusal
            new = Known(True, known.columns, copied, bool(known.columns), is_exact, refusal, names=known.names)
            new.lacks_keys = flow.schema == "whole"
            self._note(flow, with_keys_of_model(new, self._pipeline.config, likeness))
        if missing:
            self._store.node.sync()

    # -- new and dropped columns

    def _follow(self, copies: Copies, likeness: Likeness, table: TableDefinition, *, is_exact: bool) -> list[str]:
        """Alter the table if it is the hub's.  Returns the warnings about what is left to a person."""
        self._conversions.follow(copies, likeness, table, is_exact=is_exact)
        flow, known, catalogue = likeness.flow, self._known(likeness.flow), copies.catalogue
        copied = {flow.column_for(name): declared for name, declared in known.copied.items()}
        differences = Differences(self._pipeline.config, likeness, table, copied, is_exact=is_exact)
        if known.is_ours:
            self._widen(catalogue, flow, differences)
        if is_exact:  # the copier adds them, unless the database refuses that
            ids = (ObjectId("column", name, likeness.model.name) for name in differences.lacking)
            differences.lacking = [id.name for id in ids if not self._copiers[flow.table_like].is_coming(id)]
        copied = {flow.first_name(name): declared for name, declared in differences.copied().items()}
        self._note(flow, msgspec.structs.replace(known, copied=copied))
        if known.is_ours:
            differences.lacking = self._add_columns(catalogue, likeness, differences.lacking)
            for column in differences.needlessly_required():
                self._allow_null(catalogue, flow, column)
        warnings = list(differences.warnings([id.name for id in copies.converted if id.table == flow.resource]))
        if known.refusal and flow.schema == "whole":
            warnings.append(
                f"The table {flow.resource} in {flow.system} is not an exact copy, since "
                f"{known.refusal}. To get one, remove the cause and drop the table. Or give its flow "
                'schema = "columns".'
            )
        return warnings

    def _add_columns(self, catalogue: Catalogue, likeness: Likeness, names: list[str]) -> list[str]:
        """Returns those that it still lacks, as when the database takes two names for the same."""
        flow, table = likeness.flow, None
        for column in self._fitted(likeness).table().columns if names else ():
            if column.name in names:
                catalogue.add_column(flow.resource, column)
        if names and (table := catalogue.table(flow.resource)):
            self._take(flow, table)
        added = [name for name in names if table and table.column(name)]
        if added:
            log.info("%s: added to the table %s the columns %s", self._system, flow.resource, ", ".join(added))
        return [name for name in names if name not in added]

    def _allow_null(self, catalogue: Catalogue, flow: Flow, column: Column) -> None:
        catalogue.allow_null(flow.resource, column.name)
        altered = catalogue.table(flow.resource)
        if altered is not None and altered.column(column.name) != column:
            self._retry_refused([flow])
