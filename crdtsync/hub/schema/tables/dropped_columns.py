"""The columns that a model has dropped.  The table's rows go on arriving.

With `follow_drops`, the values move to a table of their own.  Otherwise the copy keeps them until a person answers.

A column that the model gets under the name of a kept one is another column.  The kept values move to a table of their
own, so that they are neither lost nor taken for new ones.

The rows of a table without a key are known by their values, so a drop turns them into other rows.  If such a table is
not copied again (see `rules/migrations/recopies.py`), its rows are saved before they are replaced.  The copy keeps the
column until it has caught up, or a row whose deletion was still on its way would stay, and pass for an insert.
"""

from __future__ import annotations

import logging

from msgspec.structs import replace

from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.kit.effects import Effect
from crdtsync.hub.rules.migrations.models import load_model
from crdtsync.hub.schema.tables import drop_answers
from crdtsync.hub.schema.tables.copies import Copies
from crdtsync.hub.schema.tables.earlier_changes import EarlierChanges
from crdtsync.hub.schema.tables.known import Known
from crdtsync.hub.schema.tables.likeness import Likeness
from crdtsync.hub.schema.tables.questions import Case
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state

log = logging.getLogger("crdtsync.hub")


def make_room(copies: Copies, likeness: Likeness, table: TableDefinition) -> None:
    """Deal with the kept columns that are gone, or whose names the model uses again.  Call it before any is added."""
    flow = likeness.flow
    for case in (each for each in copies.cases.about("column") if each.entity == flow.entity):
        name = flow.column_for(case.field)
        if not table.column(name):
            _note_gone(copies, flow, case, "The column is gone.")
        elif name in likeness.names().values():
            copies.waiting.add(flow.entity)
            with copies.attempt(f"make room for the new column {name!r} of {flow.resource}"):
                _drop(copies, flow, case, table)
                _note_gone(copies, flow, case, f"{flow.table_like} has a new column of that name.")


def follow(copies: Copies, likeness: Likeness, table: TableDefinition, earlier: EarlierChanges) -> None:
    """Ask about the dropped columns, and carry out the answers.  Call it once the copy has lost their rules."""
    flow = likeness.flow
    for field in _dropped_fields(copies, likeness, table):
        name = flow.column_for(field)
        place = f"the column {name!r} of {flow.resource}"
        if not copies.is_own(flow):
            copies.notes.append(f"{flow.system} keeps {place}, which {flow.table_like} has dropped.")
            continue
        case = copies.cases.find("column", flow.entity, field)
        case = copies.cases.put(case or copies.cases.new("column", flow.entity, field, flow.table_like))
        if flow.is_keyless and not case.detail:
            with copies.attempt(f"save {place}"):
                case = _save_rows(copies, flow, case, table)
            if not case.detail:
                copies.waiting.add(flow.entity)
                continue
        if (case := drop_answers.with_answer(copies, case)) is None:
            continue
        with copies.attempt(f"drop {place}"):
            is_due = case.answer in ("follow", "save")
            if is_due and flow.is_keyless and not earlier.has_caught_up(flow, likeness.model_flow):
                copies.is_unfinished = True
                copies.notes.append(f"{flow.system} drops {place} once it has the present rows of {flow.table_like}.")
            elif is_due and not copies.has_read_own_log(flow, case.noticed):
                copies.is_unfinished = True
            elif is_due:
                _drop(copies, flow, case, table)
                log.info("%s: dropped %s, as %s has", flow.system, place, flow.table_like)
                _note_gone(copies, flow, case, "")
            elif not (case.answer or case.conflict):
                _ask(copies, flow, case)
            elif not case.answer:
                copies.notes.append(
                    f"{flow.system} keeps {place}, which {flow.table_like} has dropped. To decide about it, see: "
                    f"crdtsync hub conflicts show {case.conflict}"
                )


def _save_rows(copies: Copies, flow: Flow, case: Case, table: TableDefinition) -> Case:
    """The case's own name stays free for the values that the copy's application writes later."""
    name, early = flow.column_for(case.field), replace(case, id=state.digest(case.id)[:6])
    own = (each.name for each in table.columns if each.name == name or each.name in copies.own_columns(flow, table))
    if any(copies.alterations.count_rows(flow.resource, column) for column in own):
        copies.save_column(early, flow, table, name)
    return copies.cases.put(replace(case, detail=early.saved_name(flow.resource)))


def _drop(copies: Copies, flow: Flow, case: Case, table: TableDefinition) -> None:
    """Save the column's values first, unless a person has given them up."""
    name = flow.column_for(case.field)
    if case.answer != "follow" and copies.alterations.count_rows(flow.resource, name):
        copies.save_column(case, flow, table, name, drops=True)
    else:
        copies.alterations.drop_column(flow.resource, name)
    if case.answer == "follow" and case.detail in copies.retained and not copies.own_columns(flow, table):
        copies.alterations.drop_table(case.detail)
        copies.retained.remove(case.detail)


def _dropped_fields(copies: Copies, likeness: Likeness, table: TableDefinition) -> list[str]:
    """Return the first names of the columns that were copied, and that both the model and its stored model lack."""
    flow, reader, store = likeness.flow, likeness.model_flow, copies.pipeline.state
    wanted = {column.name for column in likeness.table().columns}
    left = (field for field in Known.load(store, flow).copied if flow.column_for(field) not in wanted)
    found = [field for field in left if table.column(flow.column_for(field)) and likeness.is_dropped(field)]
    if found and (model := load_model(store, reader.system, likeness.model.name)):
        is_noted = [reader.column_for(field) not in model.columns for field in found]
        copies.is_unfinished |= not all(is_noted)
        return found if all(is_noted) else []
    return found


def _ask(copies: Copies, flow: Flow, case: Case) -> None:
    name = flow.column_for(case.field)
    holder = case.detail if case.detail in copies.retained else flow.resource
    values = copies.alterations.count_rows(holder, name)
    moved = "" if holder == flow.resource else f" The table has no key, so those values are now in {holder}."
    copies.cases.ask(
        case,
        f"{flow.table_like} has dropped a column that {flow.system} still has: {name} of {flow.resource}. Rows with a "
        f"value in it: {values:,}.{moved} The table's rows go on arriving.",
        [Effect(flow.system, flow.resource, "change", values)] if values else [],
        follow=f"Drop the column in {flow.system} too. That cannot be undone.",
        keep="Keep the column for good.",
    )


def _note_gone(copies: Copies, flow: Flow, case: Case, reason: str) -> None:
    copies.note_altered(flow, case.field)
    copies.cases.close(case, reason)
