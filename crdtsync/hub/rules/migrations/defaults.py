"""Recognises a column's default in the values that a flow has translated.

A flow's `adapt` changes the values of a row, and its transform changes those of the fields.  So a value is translated
back before it is compared with the default.  The stages cannot query a database, which is why the adapter notes what a
lookup has found for a default.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from crdtsync.hub.config.adapting import coded
from crdtsync.hub.config.checks import StoredNotes
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Notes
from crdtsync.hub.kit.catalogue import Column
from crdtsync.hub.kit.spelling import key_text
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.rules.migrations.values import is_constant_default
from crdtsync.hub.spec import Flow
from crdtsync.hub.store.state import State, short_digest


def value_in_table(store: State, flow: Flow, column: Column, row: Mapping[str, Any]) -> Any:
    """Return what a column has in the database, for a row as the flow's events show it.

    A lookup is undone only for the default.  Null stays null, even where a code stands for it.
    """
    value = row.get(column.name)
    if value is None or flow.adapt is None:
        return value
    if column.name in flow.adapt.lookups:
        id, digest = StoredNotes(store, flow.system).get(_note_name(flow, column)) or (None, None)
        return id if digest == short_digest(key_text(value)) else value
    return coded(flow.adapt, column.name, value)


def is_default(store: State, route: Route, column: Column, field: str, values: Mapping[str, Any]) -> bool:
    """Return whether a field stands for its column's default, where the row is not at hand.

    `values` are the record's, as the hub stores them.  If the transform fails for lack of some, the field counts as is.
    """
    mapper = route.mapper
    try:
        row = {column.name: mapper.fields.unseal({field: values.get(field)})[field]}
    except ValueError:
        return False
    if mapper.transforms_out:
        with suppress(Invalid):
            row |= mapper.write({name: value for name, value in values.items() if mapper.sends(name)}, values) or {}
    return is_constant_default(column, value_in_table(store, route.flow, column, row))


def note_looked_up_default(notes: Notes, flow: Flow, column: Column, found: Mapping[str, Sequence[Any]]) -> None:
    """`found` has the values of a lookup by id.  The note has only a digest, since the value may be personal."""
    for id in (each for each in found if is_constant_default(column, each)):
        note = [id, short_digest(key_text(found[id][0]))]
        if list(notes.get(name := _note_name(flow, column)) or ()) != note:
            notes.put(name, note)


def _note_name(flow: Flow, column: Column) -> str:
    return f"default of {flow.first_resource}/{column.name}"
