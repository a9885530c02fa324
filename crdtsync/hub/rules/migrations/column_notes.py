"""Remembers what migrations have done to a model's columns, until the edits from before them have all arrived.

A copy's application goes on using the old columns until the copy has followed, which takes days if it is out of reach.
The model's node stores a *note* for each such column, and each copy's node stores when it has followed the note.  An
edit from before that time is *outdated*, and `stages/outbound/outdated_edits.py` decides what becomes of it.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Literal

import msgspec
from msgspec import Struct

from crdtsync.hub.connectors import sql
from crdtsync.hub.kit.catalogue import Column
from crdtsync.hub.rules.migrations.changes import Change, Kind
from crdtsync.hub.rules.migrations.models import TableModel
from crdtsync.hub.spec import Flow, HubConfig, Naming
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

NOTES = state.ROOT + "column-notes/"  # + system/entity/digest of the topic and the field: a `ColumnNote`
FOLLOWED = state.ROOT + "followed-notes/"  # + the system of a copy: by the id of a note, when it has followed that
LISTED = state.ROOT + "listed-edits/"  # + id of a note/id of a report.  A report that a person has dropped stays away

Topic = Literal["added", "dropped", "converted"]
TOPICS: dict[Kind, Topic] = {
    Kind.COLUMN_ADDED: "added",
    Kind.COLUMN_DROPPED: "dropped",
    Kind.WIDENED: "converted",  # `USING price * 100` often comes with a wider type
    Kind.CONVERTED: "converted",
}


class ColumnNote(Struct):
    """It is stored as a dict."""

    id: str
    topic: Topic
    entity: str
    field: str
    time: float  # when the hub noticed the change
    column: Column  # as it is now, or as it was before a drop
    former: Column | None = None  # before it got another type
    unlogged_share: float = 0  # of the rows, those in which it has got other values without a trace in the log
    is_computed: bool = False  # the conversion is known to have replaced the values
    fill: Any = None  # the value that all earlier rows are known to have got with the column

    @property
    def is_only_of_values(self) -> bool:
        """Return whether the column has kept its type, so that a copy has nothing to alter."""
        return self.topic == "converted" and self.former is None

    def report_id(self, link: str, key: str, time: float) -> str:
        """Return the id of the report about the edit with this time, which a copy's link has under a record's key."""
        return "r" + state.digest(self.id, link, key, time)[:15]

    def listed_key(self, report_id: str) -> str:
        return f"{LISTED}{self.id}/{report_id}"

    def save(self, store: State, system: str) -> None:
        store.rows.put(self._key(system), msgspec.to_builtins(self) | {"fill": self.fill})  # in its own type

    def delete(self, store: State, system: str) -> None:
        store.rows.delete_all([self._key(system), *store.bucket.keys(f"{LISTED}{self.id}/")])

    def _key(self, system: str) -> str:
        return f"{NOTES}{system}/{self.entity}/{state.digest(self.topic, self.field)}"


def load_notes(store: State, system: str, entity: str = "") -> list[ColumnNote]:
    """Return the notes about one table of a system, or about all."""
    prefix = f"{NOTES}{system}/{entity}/" if entity else f"{NOTES}{system}/"
    return [msgspec.convert(row, ColumnNote) for _, row in store.rows.items(prefix)]


def store_note(store: State, system: str, note: ColumnNote) -> None:
    """A copy that has missed two conversions of a column has outdated values if either has computed new ones."""
    for earlier in load_notes(store, system, note.entity):
        if (earlier.topic, earlier.field) == (note.topic, note.field) and earlier.id != note.id:
            note.is_computed, note.former = earlier.is_computed, earlier.former or note.former
            note.unlogged_share = max(note.unlogged_share, earlier.unlogged_share)
            earlier.delete(store, system)
    note.save(store, system)


def editing_copies(config: HubConfig, flow: Flow) -> list[Flow]:
    """Return the flows that read the two-way copies of a flow's table.

    A table without a key is copied again instead, and a partition has no notes.
    """
    if flow.is_keyless or config.entities[flow.entity].is_partitioned or not config.two_way(flow):
        return []
    flows = config.flows_about(flow.entity)
    copies = {each.link for each in flows if each.table_like == flow.system and each.outbound and not each.dry_run}
    return [each for each in flows if each.inbound and each.link in copies]


def notes_about(
    changes: Sequence[Change], before: TableModel, now: TableModel, flow: Flow, naming: Naming, store: State
) -> Iterator[ColumnNote]:
    """Yield the notes for the changes of a flow's table.  `naming` is that after the changes."""
    formers = {each.name: each.former for each in changes if each.kind is Kind.COLUMN_RENAMED}
    for change in (each for each in changes if each.kind in TOPICS):
        topic, former = TOPICS[change.kind], before.table.column(formers.get(change.name, change.name))
        column = former if topic == "dropped" else now.table.column(change.name)
        if column is None or column.computed:
            continue
        is_named_as_before = flow.map or topic == "dropped"
        for field in sql.fields_from(flow, [change.name]) if is_named_as_before else [naming.first_name(change.name)]:
            id, time = store.clock.unique_id(), store.clock.time()
            yield ColumnNote(id, topic, flow.entity, field, time, column, former if topic == "converted" else None)


def followed_by(store: State, system: str) -> dict[str, float] | None:
    """Return None for a copy whose node has never started, or runs a release that knows no notes."""
    times: dict[str, float] | None = store.rows.get(FOLLOWED + system)
    return times


def note_delivery(store: State, flow: Flow) -> None:
    """Count a copy that has just taken a write as having followed the notes that are only about values.

    Its application sees the new values from now on, and the next look at its tables may be a minute away.  Hold the
    pipeline's lock.
    """
    if ids := [each.id for each in load_notes(store, flow.table_like, flow.entity) if each.is_only_of_values]:
        before = followed_by(store, flow.system) or {}
        if (times := dict.fromkeys(ids, store.clock.time()) | before) != before:
            store.rows.put(FOLLOWED + flow.system, times)
