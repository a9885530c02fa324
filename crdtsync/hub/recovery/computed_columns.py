"""Notes the columns of a model to which a migration has given other values, as with `ALTER ... USING price * 100`.

The log has no trace of that, and the column may even keep its type.  See `rules/migrations/column_notes.py`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from crdtsync.hub.operations.comparison import Mismatch
from crdtsync.hub.recovery.open_gaps import OpenGap
from crdtsync.hub.rules.migrations.column_notes import ColumnNote, editing_copies, load_notes, store_note
from crdtsync.hub.rules.migrations.models import model_in
from crdtsync.hub.rules.migrations.questions import PATIENCE_SECONDS
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.pipeline import Pipeline


class ComputedColumns:
    """Notes the computed columns during one pass over a flow's table."""

    def __init__(self, pipeline: Pipeline, flow: Flow, gap: OpenGap) -> None:
        self._pipeline, self._store, self._flow, self._gap = pipeline, pipeline.state, flow, gap
        self._is_used = gap.is_migration and bool(editing_copies(pipeline.config, flow))
        self._changed = Counter[str]()  # rows, by field

    def count(self, rows: Sequence[Mismatch], read: int) -> None:
        """Call it before the rows are taken as edits.  The pass has `read` so many rows by now."""
        if not self._is_used:
            return
        found = Counter(name for row in rows for name in _changed_fields(row))
        self._changed += found
        with self._pipeline.lock:
            for name in found:
                self._note(name, self._changed[name] / max(read, 1))

    def _note(self, field: str, share: float) -> None:
        store, flow = self._store, self._flow
        notes = (each for each in load_notes(store, flow.system, flow.entity) if each.topic == "converted")
        recent = (each for each in notes if each.field == field and each.time > self._gap.since - PATIENCE_SECONDS)
        if (note := next(recent, None)) is None:
            model = model_in(store.rows.load, flow.system, flow.resource)
            column = model.table.column(flow.column_for(field)) if model else None
            if column is None or column.labels:
                return  # a value of an enum that was renamed leaves the others as they are
            note = ColumnNote(store.clock.unique_id(), "converted", flow.entity, field, store.clock.time(), column)
        note.unlogged_share = max(note.unlogged_share, share)
        store_note(store, flow.system, note)


def _changed_fields(row: Mismatch) -> list[str]:
    """Return the fields in which the row has had a value, and now has another that the hub has not written."""
    fields = (each for each in row.differences if each.kind == "differing" and row.link.known.get(each.field))
    return [each.field for each in fields if not row.link.has(each.field, each.found)]
