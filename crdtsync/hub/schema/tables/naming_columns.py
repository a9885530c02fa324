"""Tells the connector which columns name the rows of a one-way copy without a key.

Such a row is found by its values, so a column that a person adds to the copy must not count.  A person can add one at
any time, whereas the hub knows its own changes in advance.  So the note lists the columns that do count.
"""

from __future__ import annotations

from crdtsync.hub.config.checks import StoredNotes
from crdtsync.hub.connectors.sql.multisets import naming_note
from crdtsync.hub.connectors.sql.tables import GENERATED_KEY
from crdtsync.hub.schema.tables.known import Known
from crdtsync.hub.schema.tables.likeness import Likeness
from crdtsync.hub.schema.tables.look import Look


def note_naming_columns(look: Look, likeness: Likeness) -> None:
    """Call it before the table is created, and before a column is added or renamed."""
    flow = likeness.flow
    if not flow.is_keyless:
        return
    notes, names = StoredNotes(look.store, flow.system), _first_names(look, likeness)
    if names != notes.get(naming_note(flow)):
        notes.put(naming_note(flow), names)
        look.redeliveries.retry([flow])


def _first_names(look: Look, likeness: Likeness) -> list[str] | None:
    """Return None if all columns count.  One that the model has dropped counts while the copy keeps it.

    A key that the server has generated counts only if it is listed.
    """
    flow = likeness.flow
    known, table = Known.load(look.store, flow), look.tables.get(flow.resource)
    may_differ = known.is_ours and not look.copies.pipeline.routes[flow.name].two_way
    if not (may_differ or likeness.model.column(GENERATED_KEY)):
        return None
    kept = (name for name in known.copied if table is None or table.column(flow.column_for(name)))
    modelled = [*likeness.names().values(), *(column.name for column in likeness.model.columns)]
    return sorted({*kept, *map(flow.first_name, modelled)})
