"""Tells an operator where an undo will not reach: systems that the hub does not write to, and changes that wait."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from crdtsync.hub.kit.effects import Effect
from crdtsync.hub.operations.description import Description, FlowInfo
from crdtsync.hub.operations.selection import Selection
from crdtsync.hub.records.merged import HOLDING
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.undo_log import Counts
from crdtsync.hub.store.state import State


def notes_on(
    store: State,
    hub: Description,
    selection: Selection,
    touched: Mapping[str, set[str]],
    counts: Counts,
    kept: Sequence[Effect],
) -> list[str]:
    """`touched` has, by entity, the fields that the undo changes.  `kept` are the rows that it puts back."""
    notes: list[str] = []
    for entity, fields in touched.items():
        writers = hub.writers(entity)
        for flow in hub.readers(entity):
            writer = next((one for one in writers if one.two_way and one.links == flow.links), None)
            notes += _unwritten(hub, flow, writer, fields, counts)
        notes += [
            f"The flow {flow.name} is paused, and gets the old values once it is resumed."
            for flow in writers
            if store.rows.get(state.PAUSED + flow.name)
        ]
    if held := _held_changes(store, selection):
        notes.append(
            f"Open conflicts hold back {held:,} of {selection.system}'s edits. They were never published, so an undo "
            f"does not cover them. See: crdtsync hub conflicts list --system {selection.system}"
        )
    if counts.restored:
        notes.append(
            "Where the hub has deleted a record's row and kept it, the row comes back whole, with its cascade. "
            "Elsewhere, as in the system where it was deleted, it is created from the mapped fields."
        )
    if counts.deleted:
        notes.append(
            "If foreign keys would delete or change other rows with a deleted record, that deletion waits in a "
            "conflict that names their tables. See: crdtsync hub conflicts list"
        )
    return list(dict.fromkeys([*notes, *_on_kept_rows(store, hub, kept)]))


def _on_kept_rows(store: State, hub: Description, kept: Sequence[Effect]) -> Iterator[str]:
    for effect in kept:
        flows = [
            flow for flow in hub.flows if (flow.system, flow.resource or flow.entity) == (effect.system, effect.table)
        ]
        for flow in (flow for flow in flows if flow.outbound and store.rows.get(state.PAUSED + flow.name)):
            yield f"The flow {flow.name} is paused, and its rows come back once it is resumed."
        if (effect.is_cascade or effect.action == "change") and any(flow.inbound for flow in flows):
            yield f"The hub reads {effect.table} from {effect.system}, so the other systems get those rows too."


def _unwritten(
    hub: Description, reader: FlowInfo, writer: FlowInfo | None, fields: set[str], counts: Counts
) -> Iterator[str]:
    system, entity = reader.system, reader.entity
    read = (fields & reader.map.keys() if reader.map and not reader.transform else fields) - set(reader.write_only)
    if writer is None:
        if read or counts.deleted:
            yield (
                f"The hub only reads {entity} from {system}, so it cannot put anything back there: correct {system} "
                f"yourself. Until then the other systems differ from it, which a verification of {system} reports."
            )
        if counts.deleted:
            yield f"{system} keeps the rows whose records are deleted, and its later edits of them are not passed on."
        return
    if unwritten := sorted(read - hub.mapper(writer).select(dict.fromkeys(read)).keys()):
        yield f"The hub does not write {', '.join(unwritten)} of {entity} to {system}: correct that there yourself."
    if counts.restored and not writer.creates:
        yield f"The flow {writer.name} creates no records, so {system} does not get deleted ones back."
    if counts.deleted and not writer.deletes:
        yield f"The flow {writer.name} deletes no records, so {system} keeps those that were created."


def _held_changes(store: State, selection: Selection) -> int:
    """The number of open conflicts in which a selected edit waits, as one beyond `review_above` does."""
    if not (selection.system and selection.since):
        return 0
    return sum(
        any(side["system"] == selection.system and selection.since <= side["time"] <= selection.until for side in sides)
        for _, row in store.rows.items(state.OPEN_CONFLICTS)
        if row.get("kind") in HOLDING and (sides := row["sides"])
        if selection.entity in ("", row["entity"]) and selection.key in ("", row["key"])
        if selection.among([row["field"]])
    )
