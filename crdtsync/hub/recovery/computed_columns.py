"""Notes the columns of a model to which a migration has given other values, as with `ALTER ... USING price * 100`.

The log has no trace of that, and the column may even keep its type.  See `rules/migrations/column_notes.py`.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Sequence
from decimal import Decimal
from typing import Any, NamedTuple

from crdtsync.hub.kit.catalogue import Column
from crdtsync.hub.operations.comparison import Mismatch
from crdtsync.hub.recovery.open_gaps import OpenGap
from crdtsync.hub.rules.migrations.column_notes import ColumnNote, editing_copies, load_notes, store_note
from crdtsync.hub.rules.migrations.models import model_in
from crdtsync.hub.rules.migrations.questions import PATIENCE_SECONDS
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.pipeline import Pipeline

FLOAT_PRECISION = 1e-6  # of one with four bytes
REPLACED_VALUES_MIN = 3  # that one new value has to replace, to count as assigned and not computed


class ComputedColumns:
    """Notes the computed columns during one pass over a flow's table."""

    def __init__(self, pipeline: Pipeline, flow: Flow, gap: OpenGap) -> None:
        self._pipeline, self._store, self._flow, self._gap = pipeline, pipeline.state, flow, gap
        self._is_used = gap.is_migration and bool(editing_copies(pipeline.config, flow))
        self._changed = Counter[str]()  # rows, by field
        self._assigned = Counter[str]()  # those of them that the application may simply have given one value

    def count(self, rows: Sequence[Mismatch], read: int) -> None:
        """Call it before the rows are taken as edits.  The pass has `read` so many rows by now."""
        if not self._is_used:
            return
        with self._pipeline.lock:
            for name, changes in _changes_by_field(rows).items():
                self._changed[name] += len(changes)
                self._assigned[name] += 0 if self._gap.is_log_whole else _count_assigned(changes)
                self._note(name, changes, max(read, 1))

    def _note(self, field: str, changes: Sequence[_Change], read: int) -> None:
        store, flow = self._store, self._flow
        notes = (each for each in load_notes(store, flow.system, flow.entity) if each.topic == "converted")
        recent = (each for each in notes if each.field == field and each.time > self._gap.since - PATIENCE_SECONDS)
        if (note := next(recent, None)) is None:
            model = model_in(store.rows.load, flow.system, flow.resource)
            column = model.table.column(flow.column_for(field)) if model else None
            if column is None or column.labels:
                return  # a value of an enum that was renamed leaves the others as they are
            note = ColumnNote(store.clock.unique_id(), "converted", flow.entity, field, store.clock.time(), column)
        computed = self._changed[field] - (0 if note.former else self._assigned[field])
        note.unlogged_share = max(note.unlogged_share, computed / read)
        if not self._gap.is_replaced and (note.former or self._gap.is_log_whole):  # so no application has made them
            note.is_computed |= any(_is_more_than_rounded(each, note.column) for each in changes)
        store_note(store, flow.system, note)


class _Change(NamedTuple):
    old: Any
    new: Any
    is_personal: bool  # then equal old values may be sealed differently


def _changes_by_field(rows: Sequence[Mismatch]) -> dict[str, list[_Change]]:
    """Return the fields in which a row has had a value, and now has another that the hub has not written."""
    changes = defaultdict[str, list[_Change]](list)
    for row in rows:
        for each in (each for each in row.differences if each.kind == "differing"):
            if (old := row.link.known.get(each.field)) and not row.link.has(each.field, each.found):
                changes[each.field].append(_Change(old, each.found, each.personal))
    return changes


def _is_more_than_rounded(change: _Change, column: Column) -> bool:
    """Return whether a number has changed by more than its new type explains, which proves a formula."""
    if not all(type(each) in (int, float, Decimal) for each in (change.old, change.new)):
        return False
    return not math.isclose(change.old, change.new, rel_tol=FLOAT_PRECISION, abs_tol=10.0 ** -(column.scale or 0))


def _count_assigned(changes: Sequence[_Change]) -> int:
    """Return how many rows have got the same value in place of various others, or 0 unless that is most of them.

    A rebuilt SQLite table has no triggers for a moment, so the gap also hides the application's ordinary updates.
    One that sets a constant has no formula that a copy's value could have missed.
    """
    value, count = Counter(repr(each.new) for each in changes).most_common(1)[0]
    replaced = {repr(each.old) for each in changes if repr(each.new) == value and not each.is_personal}
    return count if 2 * count > len(changes) and len(replaced) >= REPLACED_VALUES_MIN else 0
