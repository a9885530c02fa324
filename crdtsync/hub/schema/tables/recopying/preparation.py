"""Gets a copy ready for the successor of its entity, while the old records can still say what it would lose."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import to_builtins
from msgspec.structs import replace

from crdtsync.hub.config.ids import is_local
from crdtsync.hub.config.renames import is_beside
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.sql.switching import CanSwitch, Reference
from crdtsync.hub.kit.alterations import is_unique_key
from crdtsync.hub.kit.catalogue import ObjectId, SchemaObject, TableDefinition
from crdtsync.hub.kit.sentences import listed
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.recovery import waits
from crdtsync.hub.recovery.older_dumps import risks_of_copying
from crdtsync.hub.rules.migrations.keyless_copies import has_lost_column
from crdtsync.hub.rules.migrations.values import survives
from crdtsync.hub.schema.tables import dropped_tables
from crdtsync.hub.schema.tables.copies import Copies, successions
from crdtsync.hub.schema.tables.keys import key_id, with_keys_of_model
from crdtsync.hub.schema.tables.known import Known
from crdtsync.hub.schema.tables.likeness import Likeness
from crdtsync.hub.schema.tables.look import Look
from crdtsync.hub.schema.tables.recopying.new_table import NAMED_BY_HUB
from crdtsync.hub.schema.tables.recopying.progress import EDITS_LEFT_OUT, Recopy, load_recopies
from crdtsync.hub.schema.tables.recopying.undelivered import Undelivered
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state

VERIFY_SECONDS = 30.0  # for which it waits until a verification has found the edits that the copy's log lacks


def prepare(look: Look) -> None:
    copies, store = look.copies, look.store
    due = {name for model in look.models.systems for name in successions(store, model)}
    for case in copies.cases.about("key"):  # an earlier release has asked about it
        copies.cases.close(case, "The hub saves what the copy would lose.")
    unswitched = (each for each in load_recopies(store, copies.system) if not each.is_switched)
    running = {flow.entity: each for each in unswitched if (flow := each.flow_in(look.config))}
    for flow in (each for each in [*look.wanted, *look.beside] if each.entity in due):
        recopy, copies.is_unfinished = running.get(flow.entity), True
        if (recopy and recopy.ready_for == flow.entity) or not (likeness := look.models.likeness(flow)):
            continue
        with copies.attempt(f"copy the table {flow.first_resource} again"):
            recopy = recopy or _begin(look, flow)
            if is_beside(flow):  # the model has changed again, so another successor starts from the same baseline
                recopy.columns = {likeness.model_flow.column_for(name): own for name, own in recopy.columns.items()}
            elif flow.resource not in look.tables:
                recopy.table = ""
            elif not _judge(look, recopy, likeness):
                continue
            recopy.ready_for = flow.entity
            recopy.flows += [each.name for each in look.config.flows_about(flow.entity)]
            recopy.save(store)


def _begin(look: Look, flow: Flow) -> Recopy:
    copies, key = look.copies, sql.key_columns(flow)
    case = copies.cases.new("key", flow.entity, "", flow.table_like)
    is_two_way, is_exact = copies.pipeline.routes[flow.name].two_way, Known.load(look.store, flow).is_exact
    recopy = Recopy(flow.system, case, flow.resource, key, copies.row_key(flow), is_two_way, is_exact)
    recopy.local_id = key[0] if is_local(look.config, flow.entity) else ""
    recopy.save(look.store)
    return recopy


def _note_added_keys(look: Look, recopy: Recopy, flow: Flow, table: TableDefinition) -> None:
    """Record the foreign and unique keys that a person has added to the copy, so that the new table gets them.

    The model's keys need no record.  In an exact copy, `NewTable` finds the unique keys.
    """
    known = Known.load(look.store, flow)
    added = [key for key in table.foreign_keys if key_id(flow, key.columns) not in known.foreign_keys]
    if (added or not recopy.is_exact) and not recopy.added_keys:
        objects = [each for each in look.catalogue.schema_objects() if each.id.table == table.name]
        wanted = [{ObjectId("column", name, table.name) for name in key.columns} for key in added]
        keys = (each for each in objects if each.id.kind == "foreign key" and not each.part_of)
        own = [each for each in keys if any(ids <= {*each.needs} for ids in wanted)]
        unique = [] if recopy.is_exact else [each for each in objects if _is_added_unique_key(each, flow, known)]
        recopy.added_keys = to_builtins([*unique, *own])
        recopy.save(look.store)


def _is_added_unique_key(found: SchemaObject, flow: Flow, known: Known) -> bool:
    """Return whether a person has added this unique key.  The server names some of the hub's, so columns count too."""
    columns = [id.name for id in found.needs if id.kind == "column"]
    of_hub = (*known.unique_keys, key_id(flow, sql.key_columns(flow)), key_id(flow, []))
    return is_unique_key(found) and not NAMED_BY_HUB.fullmatch(found.id.name) and key_id(flow, columns) not in of_hub


def _references(look: Look, likeness: Likeness, table: TableDefinition) -> Iterator[Reference]:
    """Yield the table's foreign keys to the generated ids of other tables, if its model still has them."""
    flow = likeness.flow
    kept = with_keys_of_model(Known.load(look.store, flow), look.config, likeness).foreign_keys
    first_names = {each.resource: each.first_resource for each in look.config.flows_of(flow.system)}
    for key in (each for each in table.foreign_keys if key_id(flow, each.columns) in kept):
        parent = look.catalogue.table(key.table) if len(key.columns) == 1 and key.table != table.name else None
        if parent and (id := parent.column(key.referenced[0])) and id.generated:
            yield Reference(key.columns[0], key.table, first_names.get(key.table, key.table), id.name, key.on_delete)


def _judge(look: Look, recopy: Recopy, likeness: Likeness) -> bool:
    """Return whether the copy is ready.  The baseline is taken first, and the copy's log is read up to then."""
    copies, flow, table = look.copies, likeness.flow, look.tables[likeness.flow.resource]
    switch = look.catalogue.switch() if isinstance(look.catalogue, CanSwitch) else None
    if not recopy.taken_at:
        # A cascade from the source's deletions would pass for an edit, and new children would find no parent.
        dropped_tables.drop_references_to(copies, flow.resource)
        _note_added_keys(look, recopy, flow, table)
        if switch and recopy.is_two_way:
            recopy.references = recopy.references or list(_references(look, likeness, table))
            recopy.save(look.store)
            switch.watch_parents(flow, recopy.parent_notes, recopy.references)
        dropped_tables.detach(copies, flow, table)
        if copies.refusals.has_any and (found := look.catalogue.table(flow.resource)) and found.foreign_keys:
            return False
        if switch and recopy.is_two_way:
            switch.take_baseline(flow, recopy.baseline)
        else:
            recopy.digest = copies.alterations.digest_rows(flow.resource)
        recopy.taken_at = look.store.clock.time()
        recopy.save(look.store)
    if switch and recopy.is_two_way:
        reason = waits.reason_to_wait(look.store, "rely on records", look.config.flows_on(flow.link))
        is_read = copies.worker.context.progress.streams.has_reached(flow.system, recopy.taken_at)
        if not is_read or (reason and look.store.clock.time() < recopy.taken_at + VERIFY_SECONDS):
            return False
        if Undelivered(copies, likeness, switch, recopy).revert() or has_lost_column(look.store, flow):
            recopy.losses.append(EDITS_LEFT_OUT)
        elif reason or _has_refused_edits(look, flow):
            recopy.losses.append(f"It may have edits that {flow.table_like} will not get.")
    elif count := _own_rows(copies, flow):
        recopy.losses.append(f"Rows that did not come from {flow.table_like}: {count:,}.")
    recopy.columns = _continued_columns(copies, likeness, table)
    recopy.losses += _losses(look, recopy, likeness, table)
    if switch is None:
        is_whole = not recopy.losses and len(recopy.columns) == len(table.columns)
        case = replace(recopy.case, detail=recopy.digest if is_whole else "")
        dropped_tables.drop(copies, case, flow.resource, copies.prepare_saving(case, flow.resource, recopy.row_key))
        recopy.table = ""
    return True


def _continued_columns(copies: Copies, likeness: Likeness, table: TableDefinition) -> dict[str, str]:
    """A kept column, or one of the copy's own, is not continued by one that the model has added under its name."""
    flow = likeness.flow
    kept = {flow.column_for(case.field) for case in copies.cases.about("column") if case.entity == flow.entity}
    copied = set(map(flow.column_for, Known.load(copies.pipeline.state, flow).copied)) - kept
    return {theirs: ours for theirs, ours in likeness.names().items() if table.column(ours) and ours in copied}


def _losses(look: Look, recopy: Recopy, likeness: Likeness, table: TableDefinition) -> Iterator[str]:
    flow = likeness.flow
    if not (flow.deletes and likeness.model_flow.deletes):
        yield f"With `deletes = false`, it may have rows that {flow.table_like} has deleted."
    yield from risks_of_copying(
        look.store, likeness.model_flow, has_lost_key=bool(recopy.key and not likeness.model.keys)
    )
    ours = look.copies.alterations.count_rows(recopy.baseline if recopy.is_two_way else flow.resource)
    if (theirs := look.models.of(flow).count_rows(likeness.model.name)) < ours:
        yield f"It had {ours:,} rows when {flow.table_like} had {theirs:,}."
    if names := _unfit_columns(look, likeness, table):
        yield f"Columns with values that their new types do not hold: {listed(sorted(names))}."


def _unfit_columns(look: Look, likeness: Likeness, table: TableDefinition) -> set[str]:
    flow, copied, wanted = likeness.flow, Known.load(look.store, likeness.flow).copied, likeness.table()
    names = (name for name, type in likeness.declared_types().items() if copied.get(flow.first_name(name)) != type)
    pairs = [(old, new) for name in names if (old := table.column(name)) and (new := wanted.column(name))]
    rows = (event.data for events in look.copies.rows(flow) for event in events) if pairs else ()
    return {old.name for row in rows for old, new in pairs if not survives(row.get(old.name), old, new)}


def _has_refused_edits(look: Look, flow: Flow) -> bool:
    letters = (letter for _, letter in look.store.rows.items(state.DEAD_LETTERS))
    return any(letter["flow"] == flow.name and letter["kind"] != "delivery" for letter in letters)


def _own_rows(copies: Copies, flow: Flow) -> int:
    """Count the rows of a one-way copy that never had a record."""
    mapper, count = copies.pipeline.routes[flow.name].mapper, 0
    for events in copies.rows(flow):
        try:
            keys = [mapper.key(event.data) or "" for event in events]
        except Invalid:
            return count + 1
        count += sum(not record.version for record in load_published(copies.pipeline.state, flow.entity, keys))
    return count
