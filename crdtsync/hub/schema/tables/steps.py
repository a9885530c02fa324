"""The steps of one look at a system's tables, in their order."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from crdtsync.hub.config.renames import is_beside
from crdtsync.hub.kit.catalogue import Catalogue
from crdtsync.hub.rules.migrations.holds import HoldReader
from crdtsync.hub.schema.tables import (
    columns,
    declared,
    dropped_columns,
    dropped_tables,
    followed_notes,
    late_successors,
    rights,
)
from crdtsync.hub.schema.tables.awaited_keys import AwaitedKeys
from crdtsync.hub.schema.tables.closest import Rules, detailed
from crdtsync.hub.schema.tables.completion import WARNINGS_MAX, Completion
from crdtsync.hub.schema.tables.conversions import Conversions
from crdtsync.hub.schema.tables.copies import Copies
from crdtsync.hub.schema.tables.creation import await_parents, create_closest
from crdtsync.hub.schema.tables.erasures import RetainedTables
from crdtsync.hub.schema.tables.exact import ExactCopies
from crdtsync.hub.schema.tables.keys import Keys
from crdtsync.hub.schema.tables.known import Known
from crdtsync.hub.schema.tables.look import Look
from crdtsync.hub.schema.tables.lost_columns import LostColumns
from crdtsync.hub.schema.tables.models import Models
from crdtsync.hub.schema.tables.present import PresentTables
from crdtsync.hub.schema.tables.questions import Cases
from crdtsync.hub.schema.tables.recopying import preparation, switching
from crdtsync.hub.schema.tables.redeliveries import Redeliveries
from crdtsync.hub.schema.tables.sequences import interleave_new_tables
from crdtsync.hub.schema.tables.settling import Settling
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import Worker


class LookSteps:
    """It holds the parts that remember something from one look to the next."""

    def __init__(self, pipeline: Pipeline, worker: Worker, system: str, flows: list[Flow]) -> None:
        self._pipeline, self._worker, self._system, self._flows = pipeline, worker, system, flows
        store, self._tracker = pipeline.state, worker.context.tracker(system)
        self.has_begun = False  # the system's other tasks may use the tables
        self.holds, self.cases = HoldReader(store), Cases(store, system)
        self.models = Models(pipeline, worker.context, flows)
        self.redeliveries = Redeliveries(store, system)
        self.reader = PresentTables(pipeline, worker, system, flows, self.redeliveries)
        self.completion = Completion(store, worker, flows)
        self.exact = ExactCopies(store, system, flows, self.completion)
        self.rules, self.awaited_keys = Rules(store), AwaitedKeys(pipeline.config, store, flows)
        self.retained = RetainedTables(pipeline, worker, system)
        self._settling = Settling(self.holds, system, self.exact.before_rename)
        self._lost_columns = LostColumns()
        self._conversions = Conversions(self.models.fitted)

    def in_order(self) -> list[Callable[[Look], None]]:
        return [
            self._take_answers,
            switching.conclude,
            self._follow_dropped_tables,
            self._create_declared_tables,
            self._read_tables,
            followed_notes.load,
            self._settling.find_due_revisions,
            self._settling.find_settled,
            preparation.prepare,
            late_successors.follow,
            self._lost_columns.prepare,
            self._make_room,
            self._loosen_keys,
            await_parents,
            self._create_tables,
            rights.follow,
            self._add_keys,
            self._follow_columns,
            self.exact.report,
            self._follow_rules,
            self._follow_dropped_columns,
            self._ask,
            followed_notes.store,
            partial(switching.advance, self.exact),
            self._publish,
        ]

    def new_look(self, catalogue: Catalogue) -> Look:
        pipeline, at_risk = self._pipeline, self.reader.note_keys_at_risk
        copies = Copies(pipeline, self._worker, self._system, catalogue, self.cases, self.retained, at_risk)
        keys = Keys(pipeline.config, pipeline.state, catalogue)
        return Look(copies, self.models, self.reader, self.redeliveries, keys)

    def begin(self) -> None:
        """Let the system's other tasks start."""
        if not self.has_begun:
            self.has_begun = True
            self._worker.context.changed.set()

    def _take_answers(self, look: Look) -> None:
        self.cases.lapse_without_table({flow.entity for flow in self._flows})
        self.cases.take_answers()

    def _follow_dropped_tables(self, look: Look) -> None:
        self.retained.remove_outdated(look.catalogue)
        dropped_tables.follow(look.copies)

    def _create_declared_tables(self, look: Look) -> None:
        if not self.has_begun:
            self._tracker.release_if_unread()
            declared.create_tables(look.config, look.store, self._system, look.catalogue)

    def _read_tables(self, look: Look) -> None:
        look.unfilled = {flow.name for flow in self.completion.still_unfilled()}
        look.tables = self.reader.read_all(look.catalogue)
        # The tables that exist need no model, so they do not wait for one that is down.
        existing = (flow for flow in self._flows if flow.resource in look.tables)
        if not self.has_begun and any(Known.load(look.store, flow).copied for flow in existing):
            self.begin()
        for flow in (each for each in self._flows if each.table_like and not look.store.is_paused(each.name)):
            (look.beside if is_beside(flow) else look.wanted).append(flow)

    def _make_room(self, look: Look) -> None:
        """Take away what a model's new columns replace."""
        for each in look.present():
            dropped_columns.make_room(look.copies, each, look.tables[each.flow.resource])
        look.is_outdated = look.take_alterations()

    def _loosen_keys(self, look: Look) -> None:
        look.keys.loosen(look.present(), look.tables)
        look.note_altered(look.keys.changed)
        look.is_blocked |= look.keys.refusals.has_any

    def _create_tables(self, look: Look) -> None:
        """The exact copies get their other objects here too."""
        early = {each.flow.name for each in look.absent() if not self.reader.may_be_created(each.flow)}
        look.likenesses = [each for each in look.likenesses if each.flow.name not in early]
        absent = [each.flow for each in look.absent()]
        self.exact.copy(look)
        if look.is_outdated:
            return
        look.followed = look.present()
        if missing := [each for each in look.absent() if each.flow.name not in look.exact]:
            create_closest(look, missing)
        interleave_new_tables(look.config, look.store, self._system, absent)

    def _add_keys(self, look: Look) -> None:
        for each in look.followed:
            if look.keys.restore(each, [] if each.flow.name in look.exact else look.followed, look.tables):
                look.note_schema_change()
        look.lacking_keys = self.awaited_keys.add(look.copies, look.followed, look.tables)
        look.warnings += [text for texts in look.lacking_keys.values() for text in texts]

    def _follow_columns(self, look: Look) -> None:
        for each in look.followed:
            copier = self.exact.copiers[each.flow.table_like] if each.flow.name in look.exact else None
            self._conversions.follow(look.copies, each, look.tables[each.flow.resource], is_exact=copier is not None)
            look.warnings += columns.follow(look, each, copier)

    def _follow_rules(self, look: Look) -> None:
        """Give the tables that are no exact copies their indexes, checks and enums."""
        closest = (each for each in look.present() if each.flow.schema == "whole" and each.flow.name not in look.exact)
        ours = [each for each in closest if Known.load(look.store, each.flow).is_ours]
        versions, changed = self.models.versions(look.catalogue) if ours else [], []
        due = [each for each in ours if self.rules.is_due(versions, each, look.tables[each.flow.resource])]
        with self.models.one_look():
            models = [detailed(each, self.models.of(each.flow), is_fitted=False) for each in due]
        for each, model in zip(due, models, strict=True):
            if self.rules.follow(look.catalogue, model, versions, each, look.tables[each.flow.resource]):
                changed.append(each.flow)
        if changed:  # a row that was refused may have come before its value of an enum
            look.note_schema_change()
            self.redeliveries.retry(changed)
        look.is_blocked |= any(map(self.rules.is_blocked, ours))
        look.warnings += [text for each in ours for text in self.rules.warnings(each)]

    def _follow_dropped_columns(self, look: Look) -> None:
        for each in look.followed:
            earlier = self.models.earlier_changes[each.flow.table_like]
            dropped_columns.follow(look.copies, each, look.tables[each.flow.resource], earlier)
        look.take_alterations()

    def _ask(self, look: Look) -> None:
        look.is_unfinished |= self.cases.open_questions(look.config)

    def _publish(self, look: Look) -> None:
        """Show the results in the status, and release the rows of the tables that have followed their models."""
        copies, keys = look.copies, look.keys
        warnings = [*keys.refusals.warnings, *keys.warnings, *look.warnings, *copies.refusals.warnings]
        self._worker.warn([*warnings, *self.retained.warnings()][:WARNINGS_MAX])
        without_copier = [flow for flow in self._flows if flow.name not in look.exact]
        self.redeliveries.retry_after_migration(look.catalogue, without_copier)
        self.completion.note_complete([each.flow for each in look.followed], look.unfilled | look.lacking_keys.keys())
        self.completion.note_refused_keys(look.lacking_keys)
        look.is_unfinished |= look.is_blocked or copies.is_unfinished or copies.refusals.has_any
        if not look.is_blocked:
            followed = look.revisions.keys() - look.unsettled - copies.waiting
            self._tracker.note_followed({entity: look.revisions[entity] for entity in followed})
        notes = [text for copier in self.exact.copiers.values() for text in copier.notes]
        self._worker.details["notes"] = [*notes, *copies.notes[:WARNINGS_MAX]]
