"""Follows renames, and finds the tables whose migrations and flows have settled, so that they may be altered."""

from __future__ import annotations

from collections.abc import Callable

from crdtsync.hub.config.renames import stored_namings
from crdtsync.hub.connectors import sql
from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.rules.migrations.holds import HoldReader
from crdtsync.hub.rules.migrations.recopies import may_get_hold
from crdtsync.hub.schema.tables import doubtful_keys, dropped_tables
from crdtsync.hub.schema.tables.known import Known
from crdtsync.hub.schema.tables.look import Look
from crdtsync.hub.schema.tables.naming_columns import note_naming_columns
from crdtsync.hub.schema.tables.renaming import Renames, is_unnoted
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.gate.addresses import awaits_preview
from crdtsync.hub.store.state import State
from crdtsync.hub.store.successors import has_notice


class Settling:
    def __init__(self, holds: HoldReader, system: str, before_rename: Callable[[Flow, str, str], None]) -> None:
        self._holds, self._system, self._before_rename = holds, system, before_rename

    def find_due_revisions(self, look: Look) -> None:
        followed = self._holds.of(self._system).followed
        for flow in (*look.wanted, *look.beside):
            revision = self._holds.of(flow.table_like).revisions.get(flow.entity, 0)
            if revision > followed.get(flow.entity, 0):
                look.revisions[flow.entity] = revision
                look.models.of(flow).forget()
                look.catalogue.forget()

    def find_settled(self, look: Look) -> None:
        """Set `look.likenesses` and `look.unsettled`."""
        config, flows, tables, unsettled, likenesses = look.config, look.wanted, look.tables, look.unsettled, []
        tracker = look.copies.worker.context.tracker(self._system)
        renames = Renames(config, look.store, tracker, look.catalogue, self._before_rename)
        is_outdated = self._has_outdated_names(look)
        for flow, likeness in zip(flows, look.models.likenesses(flows), strict=True):
            reader, table = config.model_of(flow), tables.get(flow.resource)
            assert reader is not None
            if likeness:
                note_naming_columns(look, likeness)
            is_held = likeness is not None and may_get_hold(config, look.store, reader, likeness.model)
            is_held |= any(flow.entity in self._holds.of(name).held for name in (flow.system, flow.table_like))
            is_held |= has_notice(look.store, flow.system, flow.entity)
            is_held |= table is not None and _awaits_acceptance(look.store, flow, reader, table)
            if table and doubtful_keys.has_doubtful_key(config, flow, table, known := Known.load(look.store, flow)):
                look.warnings.append(doubtful_keys.warning_about(flow, known))
                is_held = True
            is_unknown = is_unnoted(look.store, reader, likeness.model if likeness else None)
            is_unknown |= look.reader.is_unnoted(flow, table) and (table is not None or renames.is_due(flow))
            if is_held or is_unknown or is_outdated or (likeness and renames.follow(likeness, table)):
                unsettled.add(flow.entity)
            elif likeness:
                likenesses.append(likeness)
            elif table is not None:
                dropped_tables.detach(look.copies, flow, table)
        renames.finish()
        # A foreign key names its parent, in the model perhaps by another name than in the copy.
        parents = {flow.resource for flow in flows if flow.entity in unsettled}
        for each in likenesses if parents else ():
            if (table := tables.get(each.flow.resource)) and any(key.table in parents for key in table.foreign_keys):
                unsettled.add(each.flow.entity)
        look.likenesses = [each for each in likenesses if each.flow.entity not in unsettled]
        look.warnings += renames.warnings
        look.is_unfinished, look.is_outdated = bool(unsettled), self._has_outdated_names(look)

    def _has_outdated_names(self, look: Look) -> bool:
        """Then the hub is about to start all tasks again."""
        running, systems = look.config.namings, {self._system, *look.models.systems}
        return any(stored_namings(look.store, name) != [e for e in running if e.system == name] for name in systems)


def _awaits_acceptance(store: State, flow: Flow, reader: Flow, table: TableDefinition) -> bool:
    """Return whether the copy's flow or its model's has a new `resource` or `key` that may still be a mistake.

    The two flows decide which column is the model of which, so such a mistake would look like a migration.  A copy
    that lacks a column of its own key does not wait for its own preview, which needs that column.
    """
    can_be_previewed = all(map(table.column, sql.key_columns(flow)))
    return awaits_preview(store, reader) or (can_be_previewed and awaits_preview(store, flow))
