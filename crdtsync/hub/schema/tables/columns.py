"""Gives a copy the new, wider and optional columns of its model."""

from __future__ import annotations

import logging

import msgspec

from crdtsync.hub.kit.catalogue import Column, ObjectId, SchemaRefused
from crdtsync.hub.rules.migrations.changes import holds_all_of
from crdtsync.hub.schema.tables.copier import Copier
from crdtsync.hub.schema.tables.differences import Differences
from crdtsync.hub.schema.tables.doubtful_keys import first_named_key
from crdtsync.hub.schema.tables.known import Known
from crdtsync.hub.schema.tables.likeness import Likeness
from crdtsync.hub.schema.tables.look import Look
from crdtsync.hub.spec import Flow

log = logging.getLogger("crdtsync.hub")


def follow(look: Look, likeness: Likeness, copier: Copier | None) -> list[str]:
    """Alter the table if it is the hub's, and return the warnings.  Only an exact copy has a `copier`."""
    flow, known, table = likeness.flow, Known.load(look.store, likeness.flow), look.tables[likeness.flow.resource]
    copied = {flow.column_for(name): declared for name, declared in known.copied.items()}
    differences = Differences(look.config, likeness, table, copied, is_exact=copier is not None)
    if known.is_ours:
        _widen(look, flow, differences)
    if copier:  # the copier adds them, unless the database refuses that
        ids = (ObjectId("column", name, likeness.model.name) for name in differences.lacking)
        differences.lacking = [id.name for id in ids if not copier.is_coming(id)]
    copied = {flow.first_name(name): declared for name, declared in differences.copied().items()}
    msgspec.structs.replace(known, copied=copied, key=first_named_key(flow)).save(look.store, flow)
    if known.is_ours:
        differences.lacking = _add_columns(look, likeness, differences.lacking)
        for column in differences.needlessly_required():
            _allow_null(look, flow, column)
    warnings = list(differences.warnings([id.name for id in look.copies.converted if id.table == flow.resource]))
    if known.refusal and flow.schema == "whole":
        warnings.append(
            f"The table {flow.resource} in {flow.system} is not an exact copy, since "
            f"{known.refusal}. To get one, remove the cause and drop the table. Or give its flow "
            'schema = "columns".'
        )
    return warnings


def _widen(look: Look, flow: Flow, differences: Differences) -> None:
    for column, model in list(differences.too_narrow()):
        try:
            if holds_all_of(model, column):
                if column.dialect == "mysql":
                    look.reader.note_keys_at_risk()
                look.copies.alterations.widen_column(flow.resource, model)
                look.note_schema_change()  # MySQL has been without the column's foreign keys meanwhile
                differences.note_widened(model)
                log.info("%s: widened the column %s of %s", look.copies.system, column.name, flow.resource)
                look.redeliveries.retry([flow])
        except SchemaRefused as error:
            look.is_blocked |= error.is_passing


def _add_columns(look: Look, likeness: Likeness, names: list[str]) -> list[str]:
    """Returns those that it still lacks, as when the database takes two names for the same."""
    flow, table = likeness.flow, None
    for column in look.models.fitted(likeness).table().columns if names else ():
        if column.name in names:
            look.catalogue.add_column(flow.resource, column)
    if names and (table := look.catalogue.table(flow.resource)):
        look.reader.take(flow, table)
    added = [name for name in names if table and table.column(name)]
    if added:
        log.info("%s: added to the table %s the columns %s", look.copies.system, flow.resource, ", ".join(added))
    return [name for name in names if name not in added]


def _allow_null(look: Look, flow: Flow, column: Column) -> None:
    look.catalogue.allow_null(flow.resource, column.name)
    altered = look.catalogue.table(flow.resource)
    if altered is not None and altered.column(column.name) != column:
        look.redeliveries.retry([flow])
