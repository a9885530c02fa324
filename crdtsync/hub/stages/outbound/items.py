"""Builds a write in the system's shape."""

from __future__ import annotations

from typing import Any

from crdtsync.hub._native import ItemBuilder
from crdtsync.hub.connector import Write
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.packed import PackedWrite
from crdtsync.hub.kit.spelling import EMPTY_KEY
from crdtsync.hub.mapping.mapper import Mapper
from crdtsync.hub.mapping.pages import Invalid, Item, PackedItem
from crdtsync.hub.records.merged import Published
from crdtsync.hub.store.links.edit import EXISTS, Snapshot, fields_of
from crdtsync.hub.store.links.intent import Intent
from crdtsync.hub.store.logs import undo_log


def compiled_builder(mapper: Mapper) -> ItemBuilder | None:
    """For one batch of a flow that writes plain columns, what builds the items of settled records."""
    if (columns := mapper.writing_columns()) is None:
        return None
    types = Write, Item, PackedWrite, PackedItem
    return ItemBuilder(
        codec.COMPILED, codec.unpack, columns.key, columns.fields, mapper.sends, types, undo_log.ID_PREFIX, EMPTY_KEY
    )


def item_for(mapper: Mapper, key: str, record: Published, values: Snapshot | None, changed: Snapshot) -> Item | None:
    """`values` are all fields that the flow writes, or None for a deletion.  Returns None if the transform drops it."""
    deleted = values is None
    write = Write(
        key, {}, {}, {}, deleted, record.erased, None, {}, "", record.version, record.time, record.correlation
    )
    try:
        write.key_data = mapper.key_data(key)
        if values is not None:
            data = mapper.write_record(key, values, record.values)
            if data is None:
                return None
            write.data = data
            write.changed = data if changed is values else _changed_part(mapper, data, values, changed)
    except Invalid as error:
        return Item(write, changed, error=str(error))
    return Item(write, changed)


def _changed_part(mapper: Mapper, data: dict[str, Any], values: Snapshot, changed: Snapshot) -> dict[str, Any]:
    shaped = mapper.shape(changed)
    if not mapper.transforms_out:
        return shaped
    unchanged = mapper.shape(values).keys() - shaped.keys()  # what the transform adds is always sent
    return {name: value for name, value in data.items() if name not in unchanged}


def item_for_intent(mapper: Mapper, key: str, record: Published, intent: Intent, ref: Any) -> Item | None:
    """For a two-way flow.  `ref` is the system's address of the record, or None to look it up by its key."""
    changed = fields_of(intent.values)
    values = None if intent.values.get(EXISTS) is False else mapper.select(record.values) | changed
    item = item_for(mapper, key, record, values, intent.sent(changed))
    if item is not None:
        item.intent, item.write.id, item.write.ref = intent, intent.id, ref
        if intent.known and not item.error:
            item.write.known = mapper.shape(intent.sent(intent.known.copy()))
    return item
