"""Gives a new table the old one's place once it has its rows, and then drops or saves the old one."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec

from crdtsync.hub.config.renames import is_beside
from crdtsync.hub.connectors.sql.switching import CanSwitch, Exchange, Switch
from crdtsync.hub.kit.catalogue import SchemaObject, SchemaRefused
from crdtsync.hub.kit.sentences import listed
from crdtsync.hub.rules.migrations.holds import load_holds
from crdtsync.hub.rules.migrations.models import load_model, store_models
from crdtsync.hub.schema.tables import dropped_tables
from crdtsync.hub.schema.tables.copies import successions
from crdtsync.hub.schema.tables.exact import ExactCopies
from crdtsync.hub.schema.tables.likeness import Likeness
from crdtsync.hub.schema.tables.look import Look
from crdtsync.hub.schema.tables.recopying.new_table import HIDING_KINDS, NewTable
from crdtsync.hub.schema.tables.recopying.own_edits import OwnEdits
from crdtsync.hub.schema.tables.recopying.progress import EDITS_LEFT_OUT, Recopy, load_recopies
from crdtsync.hub.spec import Flow, Naming
from crdtsync.hub.store import state
from crdtsync.hub.store.first_copies import has_had_first_copy
from crdtsync.hub.store.logs import dead_letters

log = logging.getLogger("crdtsync.hub")


def conclude(look: Look) -> None:
    """End what has been switched or given up.  Call it before the tables are read, since one may have a new name."""
    served = set()
    for recopy in load_recopies(look.store, look.copies.system):
        flow, look.copies.is_unfinished = recopy.flow_in(look.config), True
        served.update([flow.entity] if flow else [])
        with look.copies.attempt(f"drop the old rows of {recopy.table}"):
            if recopy.is_switched or (recopy.new_table and look.catalogue.table(recopy.replaced)):
                _finish(look, recopy, flow)
            elif flow is None or not (is_beside(flow) or flow.entity in successions(look.store, recopy.case.model)):
                _give_up(look, recopy, flow)
    for flow in look.config.flows_of(look.copies.system):
        if is_beside(flow) and flow.entity not in served:  # as after its system was removed and added again
            _note_final_name(look, flow)


def advance(exact: ExactCopies, look: Look) -> None:
    """Create the new tables, and switch to one that is filled."""
    for recopy in load_recopies(look.store, look.copies.system) if look.beside else ():
        flow = recopy.flow_in(look.config)
        if flow is None or flow not in look.beside or recopy.is_switched or look.is_outdated:
            continue
        if flow.entity in load_holds(look.store, flow.table_like).held or not (likeness := look.models.likeness(flow)):
            continue
        look.copies.notes.append(f"{flow.system} keeps the table {recopy.table} until its new copy is complete.")
        table = NewTable(look, recopy, likeness, exact.copied_from(flow.table_like))
        with look.copies.attempt(f"replace the table {recopy.table} with its new copy"):
            if flow.resource not in look.tables:
                table.create(_switch_of(look))
                OwnEdits(look.store, recopy, _switch_of(look), flow, recopy.table, flow.resource).create_index()
            elif has_had_first_copy(look.store, flow) and not _awaits_parent(look, likeness):
                _switch(look, recopy, flow, table)


def _awaits_parent(look: Look, child: Likeness) -> bool:
    """Its foreign keys may not fit the old table of its parent.  In a cycle, any may be the first."""
    others = filter(None, look.models.likenesses(look.beside))
    parents = {each.model.name: {key.table for key in each.model.foreign_keys} for each in others}
    ancestors = [name for name in parents.get(child.model.name, ()) if name in parents and name != child.model.name]
    for name in ancestors:  # which grows
        ancestors += (parents[name] & parents.keys()).difference(ancestors)
    return bool(ancestors) and child.model.name not in ancestors


def _switch_of(look: Look) -> Switch:
    assert isinstance(look.catalogue, CanSwitch)
    return look.catalogue.switch()


def _switch(look: Look, recopy: Recopy, flow: Flow, table: NewTable) -> None:
    later, added = table.later_objects(), table.added_objects()
    # The other objects of partitions follow once the old ones have given up their names.
    of_partitions = (msgspec.convert(row, _switch_of(look).object_class) for row in recopy.of_partitions)
    added += [each for each in of_partitions if each.id.kind in (*HIDING_KINDS, "trigger", "rule")]

    def complete(lacking: Sequence[SchemaObject]) -> None:
        for each in later:
            with suppress(SchemaRefused):  # the copier tries it again, and warns
                look.catalogue.create_object(each)
        _carry_over(look, lacking)

    if not _switch_of(look).is_transactional:
        recopy.added = msgspec.to_builtins(added)
        recopy.save(look.store)
    dropped_tables.drop_references_to(look.copies, recopy.table)
    table.set_sequences()
    edits = OwnEdits(look.store, recopy, _switch_of(look), flow, recopy.table, flow.resource)
    names = recopy.table, recopy.replaced, flow.resource, flow.first_resource
    tracker = look.copies.worker.context.tracker(flow.system)
    with edits.journaled(), tracker.renaming(flow), tracker.without_looks():
        if model := load_model(look.store, flow.system, recopy.table):  # or the new table would continue the old
            store_models(look.store, flow.system, {recopy.table: model}, {})
        steps = edits.before_lock, edits.under_lock, complete
        _switch_of(look).exchange(Exchange(*names, recopy.statement, table.model, added, *steps))
        _note_final_name(look, flow)
    log.info("%s: replaced the table %s with its new copy", flow.system, recopy.table)
    _finish(look, recopy, flow)


def _carry_over(look: Look, added: Sequence[SchemaObject]) -> None:
    """Give the new table the objects that a person had added to the old one."""
    for each in added:
        try:
            look.catalogue.create_object(each)
        except SchemaRefused as error:
            if each.id.kind in HIDING_KINDS:
                raise SchemaRefused(f"it would lack your {each.id}, since {error}") from None
            log.warning("%s: the new copy cannot have the %s: %s", look.copies.system, each.id, error)


def _note_final_name(look: Look, flow: Flow) -> None:
    """A look finds the rename in a table that is read, so that the log's earlier rows get the name too."""
    tracker = look.copies.worker.context.tracker(flow.system)
    look.catalogue.forget()
    tracker.look(look.catalogue, waits_for_swap=False)
    tracker.note_names(flow, partial(Naming.with_resource, name=flow.first_resource))
    look.is_outdated = True


def _finish(look: Look, recopy: Recopy, flow: Flow | None) -> None:
    if not recopy.is_switched:
        if flow is not None and is_beside(flow):
            _note_final_name(look, flow)
        if flow is not None:
            OwnEdits(look.store, recopy, _switch_of(look), flow, recopy.replaced, flow.first_resource).after_switch()
            _switch_of(look).drop_index(recopy.index, flow.first_resource)
        recopy.is_switched = True
        recopy.save(look.store)
    _drop_old_table(look, recopy, recopy.replaced)
    # A crash, or a lock that was not granted, may have ended the exchange before it had created the `added` objects.
    _carry_over_stored(look, [*recopy.added, *recopy.added_keys, *recopy.of_partitions])
    _end(look, recopy)


def _carry_over_stored(look: Look, rows: Sequence[dict[str, Any]]) -> None:
    if rows:
        look.catalogue.forget()
        present = {each.id for each in look.catalogue.schema_objects()}
        added = (msgspec.convert(row, _switch_of(look).object_class) for row in rows)
        _carry_over(look, [each for each in added if each.id not in present])


def _give_up(look: Look, recopy: Recopy, flow: Flow | None) -> None:
    """The migration was undone, the source has dropped the table, or its flow was removed.  A lake ends here too."""
    successors = (each for each in look.config.additions if recopy.case.entity in each.replaces)
    if recopy.table and any(each.ending for each in successors):
        recopy.losses.append(f"{recopy.case.model} has dropped the table.")
        _drop_old_table(look, recopy, recopy.table)
    else:
        _carry_over_stored(look, recopy.added_keys)
    if recopy.new_table:
        look.copies.alterations.drop_table(recopy.new_table)
    if flow is None or flow.entity == recopy.case.entity:
        recopy.flows = []
    _end(look, recopy)


def _drop_old_table(look: Look, recopy: Recopy, name: str) -> None:
    copies, losses = look.copies, list(recopy.losses)
    if (table := look.catalogue.table(name)) is None:
        return
    left = (each.name for each in table.columns if each.name not in recopy.names and not each.computed)
    if columns := [column for column in left if copies.alterations.count_rows(name, column)]:
        losses.append(f"Columns that the new table lacks: {listed(columns)}.")
    if not (losses or recopy.is_two_way) and copies.alterations.digest_rows(name) != recopy.digest:
        losses.append("Somebody has written to it.")
    saved_as = copies.prepare_saving(recopy.case, recopy.table, recopy.row_key) if losses else ""
    if saved_as:
        copies.alterations.save_columns(name, [each.name for each in table.columns], saved_as)
        log.warning("%s: saved the old table %s as %s. %s", copies.system, recopy.table, saved_as, " ".join(losses))
    if EDITS_LEFT_OUT in losses and (flow := recopy.flow_in(look.config)):
        reason = (
            f"The old table {recopy.table} is saved as {saved_as}. {EDITS_LEFT_OUT} Repeat them, and drop this letter."
        )
        letter = dead_letters.report(look.store.clock.time(), flow, "", reason)
        look.store.rows.put(state.DEAD_LETTERS + letter["id"], letter)
    copies.alterations.drop_table(name)


def _end(look: Look, recopy: Recopy) -> None:
    """The rows that the former flows could not deliver have been copied, repeated or saved."""
    if recopy.is_two_way:
        _switch_of(look).drop_triggers(recopy.journal)
        _switch_of(look).unwatch_parents(recopy.system, recopy.parent_notes)
        look.copies.alterations.drop_table(recopy.journal)
        look.copies.alterations.drop_table(recopy.baseline)
    letters = look.store.rows.items(state.DEAD_LETTERS)
    ids = [id for id, letter in letters if letter["flow"] in recopy.flows and letter["kind"] == "delivery"]
    look.store.rows.delete_all([state.DEAD_LETTERS + id for id in ids])
    recopy.delete(look.store)
    look.catalogue.forget()
