"""Turns the changed records of a unit of work into rows, in the settled form if they fit."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from msgspec import Struct

from crdtsync.hub import codec
from crdtsync.hub.links.link import Link
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.settled import Settled
from crdtsync.hub.records.settling import settle
from crdtsync.hub.records.work import EntityWork
from crdtsync.hub.state import ROW_BYTES_MAX

PackedRows = dict[str, bytes | None]  # by key; None deletes a row
NO_LINK = Link()


class RecordRows(Struct, gc=False):
    """All that changes in the store for one record."""

    entity: str
    key: str
    rows: PackedRows
    updates: dict[str, Any]  # for its map
    delete: bool = False  # its map, before any updates
    settled: Settled | None = None  # its state, if it was settled all through the page


def pack_rows(rows: Mapping[str, Any]) -> PackedRows:
    return {key: None if value is None else codec.pack(value) for key, value in rows.items()}


def changed_rows(records: EntityWork, *, merging: bool) -> Iterator[RecordRows]:
    """`merging`: this node merges, so it is the one that writes the records' own rows."""
    for key, settled in records.settled.items():
        if settled.changed:
            rows: PackedRows = {records.prefix + key: settled.state.pack()}
            yield RecordRows(records.entity, key, rows, settled.updates, False, settled.state)
    for key, record in records.expanded.items():
        rows = pack_rows(record.rows) | (_settled_rows(records, record) or _expanded_rows(records, record, merging))
        updates = record.updates if record.delete else record.unwritten | record.updates
        if rows or updates or record.delete:
            yield RecordRows(records.entity, key, rows, updates, record.delete)


def _settled_rows(records: EntityWork, record: Record) -> PackedRows | None:
    """None unless the record is to be stored, and can be settled."""
    layout = records.layout
    if not (layout.settles and record.merged.exists):
        return None
    if not (record.merged_changed or record.to_settle) and record.dirty.keys().isdisjoint(layout.links):
        return None
    if not record.inherited.keys() <= layout.links.keys():  # from another node's version of the hub file
        return None
    links = {info.name: records.link(record, prefix) for prefix, info in layout.links.items()}
    settled = settle(record.merged, {name: link for name, link in links.items() if link != NO_LINK})
    if settled is None or len(packed := settled.pack()) > ROW_BYTES_MAX // 2:  # `Merged.last_settled` needs room
        return None
    rows: PackedRows = {prefix + record.key: None for prefix in records.link_rows(record.key)}
    rows[records.prefix + record.key] = packed
    return rows | _link_rows(record, [prefix for prefix in record.dirty if prefix not in layout.links])


def _expanded_rows(records: EntityWork, record: Record, merging: bool) -> PackedRows:
    rows, merged = _link_rows(record, list(record.dirty)), record.merged
    changed = record.merged_changed
    if merging and merged.last_settled is not None:
        with_own_rows = {*record.dirty, *records.link_rows(record.key)} & records.layout.links.keys()
        if with_own_rows and records.is_stored_settled(record.key):
            changed = True  # a settled row says that there are none
        if with_own_rows >= record.inherited.keys() and (changed or with_own_rows):
            merged.last_settled, changed = None, True
    if changed:
        rows[records.prefix + record.key] = merged.pack()
    return rows


def _link_rows(record: Record, prefixes: list[str]) -> PackedRows:
    return {prefix + record.key: record.links[prefix].pack(record.dirty[prefix].policies) for prefix in prefixes}
