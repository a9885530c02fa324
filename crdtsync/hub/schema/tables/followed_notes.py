"""Stores when a system's copies have followed the notes about their models; see `rules/migrations/column_notes.py`."""

from __future__ import annotations

from crdtsync.hub.kit.catalogue import ObjectId
from crdtsync.hub.rules.migrations.column_notes import FOLLOWED, ColumnNote, followed_by, load_notes
from crdtsync.hub.schema.tables.likeness import Likeness
from crdtsync.hub.schema.tables.look import Look


def load(look: Look) -> None:
    """Call it before the models are read, which must not be older than the notes."""
    followed = followed_by(look.store, look.copies.system) or {}
    for model in look.models.systems:
        notes = load_notes(look.store, model)
        flow = next((each for each in look.wanted if each.table_like == model), None)
        if flow and any(each.id not in followed for each in notes):
            look.models.of(flow).forget()
        look.notes += [(model, each) for each in notes]


def store(look: Look) -> None:
    """Call it once the look has altered the tables."""
    if not any(map(look.config.two_way, look.wanted)):
        return
    likenesses = {(each.flow.table_like, each.flow.entity): each for each in look.followed}
    with look.copies.pipeline.lock:  # a delivery also adds times, even for notes that are newer than the look
        before = followed_by(look.store, look.copies.system)
        ids = {note.id for model in look.models.systems for note in load_notes(look.store, model)}
        times = {id: time for id, time in (before or {}).items() if id in ids}
        for model, note in look.notes:
            if note.id in times or (likeness := likenesses.get((model, note.entity))) is None:
                continue
            if (followed_at := _followed_at(look, likeness, note)) is not None:
                times[note.id] = followed_at
            elif look.copies.is_own(likeness.flow):
                look.is_unfinished = True
        if times != before:
            look.store.rows.put(FOLLOWED + look.copies.system, times)


def _followed_at(look: Look, likeness: Likeness, note: ColumnNote) -> float | None:
    """Return None if the copy has yet to follow.  An edit just after a conversion is already one of the new column."""
    column = ObjectId("column", likeness.flow.column_for(note.field), likeness.flow.resource)
    if note.topic == "converted" and column in look.copies.converted_at:
        return look.copies.converted_at[column]
    return look.store.clock.time() if _has_followed(look, likeness, note) else None


def _has_followed(look: Look, likeness: Likeness, note: ColumnNote) -> bool:
    """A copy that keeps a dropped column has followed once a person is asked about it, since no edit is lost then."""
    flow, copies = likeness.flow, look.copies
    name = flow.column_for(note.field)
    has_column, is_wanted = look.tables[flow.resource].column(name) is not None, name in likeness.names().values()
    case = copies.cases.find("column", flow.entity, note.field)
    if note.topic == "dropped" and not is_wanted:
        is_kept = case is not None and (case.answer == "keep" or bool(case.conflict and not case.answer))
        return is_kept or not (has_column and copies.is_own(flow))
    is_converting = ObjectId("column", name, flow.resource) in copies.converted
    return not is_wanted or (has_column and case is None and not is_converting)
