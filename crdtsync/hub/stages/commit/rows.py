"""Turns a unit of work into rows.  A record that has changed is settled if it fits that form."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any

from msgspec import Raw, Struct

from crdtsync.hub._native import CreatedBatch, settled_columns
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.records.record import Destination, FirstCount, Record
from crdtsync.hub.records.settled import SETTLED_BYTES_MAX
from crdtsync.hub.records.settling import awaits_original, settle
from crdtsync.hub.records.work import EntityWork, Work
from crdtsync.hub.recovery.undated import without_compared_marks
from crdtsync.hub.store import pieces, state
from crdtsync.hub.store.links.edit import EchoedEdit
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.logs.copies import Copy, Head

PackedRows = dict[str, bytes | None]  # by key; None deletes a row
Updates = dict[str, Any] | bytes  # of a map's fields.  Bytes are a dict in the store's encoding; see `update_many`
NO_LINK = Link()
ROW_OVERHEAD = 400  # bytes; a generous estimate for a row's key and metadata
FIELD_OVERHEAD = 100  # the same for a field of a map
NAME_COPIES = 6  # of a long key: for its row and its map, in the change log, and in their copies
SETTLED_AT_ONCE = 100  # records in a part
PART_BYTES = 1 << 20


class Part(Struct):
    """Changes that go into one batch: all of one expanded record, all of some settled ones, or another row."""

    rows: PackedRows
    entity: str = ""
    keys: list[str] = []  # of its records
    updates: dict[str, Updates] = {}  # by the keys of their maps in the store
    delete: bool = False  # the record's map, before any updates
    expanded: bool = False
    first_counts: dict[str, FirstCount] = {}  # see `Record`
    ledgers_to: dict[str, Destination] = {}  # likewise
    is_renamed: bool = False  # its record has come to its key or has left it
    has_only_moved: bool = False  # see `Record`
    echoed: dict[str, list[EchoedEdit]] = {}  # by key; see `Record`
    created: CreatedBatch | None = None  # it is a batch by itself, and has nothing else
    removed: Collection[str] = ()  # the fields that leave the record's map
    counted: tuple[int, int] | None = None  # the bytes of its rows and the fields of its updates, if they are known

    def size(self) -> int:
        """An upper estimate.  The values in a record's rows may also go into its map and into the change log."""
        values, fields = self.counted or _counted(self.rows, self.updates)
        fields += len(self.first_counts)
        names = len("".join(self.rows).encode())
        overhead = max(ROW_OVERHEAD * len(self.rows), NAME_COPIES * names)
        return (3 if self.keys else 1) * values + overhead + FIELD_OVERHEAD * fields

    def copy(self, joined: Head) -> Copy:
        rows = self.rows
        if self.expanded:  # without its conflicts and the like
            prefixes = state.merged_prefix(self.entity), state.entity_prefix(self.entity) + "l/"
            rows = {key: row for key, row in rows.items() if key.startswith(prefixes)}
        fields = {name.partition(":")[2]: field_names(values) for name, values in self.updates.items()}
        deleted, renamed = self.keys if self.delete else [], self.keys if self.is_renamed else []
        return Copy(self.entity, rows, fields, deleted, renamed, self.echoed, joined=joined)


def field_names(updates: Updates) -> list[str]:
    return list(_decode_names(updates) if isinstance(updates, bytes) else updates)


def _counted(rows: PackedRows, updates: Mapping[str, Updates]) -> tuple[int, int]:
    return sum(map(len, filter(None, rows.values()))), sum(map(len, map(field_names, updates.values())))


_decode_names = codec.decoder(dict[str, Raw])


def parts_of(work: Work, *, owns_records: bool) -> Iterator[Part]:
    """The rows come in the order in which to write them."""
    yield from (Part({key: packed}) for key, packed in _packed(work.early).items())
    for records in work.entities.values():
        if records.shared_links is not None:
            yield from (Part({key: packed}) for key, packed in _packed(records.shared_links.changed_rows()).items())
        yield from (Part({}, records.entity, created=batch) for batch in records.created_batches)
        if records.settled is not None and (changed := records.settled.changed):
            keys = list(changed)
            yield from _link_parts(records, keys) if records.layout.own_link else _settled_parts(records, keys, changed)
        yield from _derived_parts(records)
        yield from _moved_parts(records)
        for record in records.expanded.values():
            if (part := _expanded_part(records, record, owns_records)) is not None:
                yield part
    yield from (Part({key: packed}) for key, packed in _packed(work.late).items())


def _packed(rows: Mapping[str, Any]) -> PackedRows:
    return {key: None if value is None else codec.pack(value) for key, value in rows.items()}


def _settled_parts(records: EntityWork, keys: list[str], updates: Mapping[str, Updates | None]) -> Iterator[Part]:
    for some in chunks(keys, SETTLED_AT_ONCE):
        rows, by_map, size, fields = settled_columns(some, records.rows, updates, records.prefix, f"{records.entity}:")
        part = Part(rows, records.entity, some, by_map, counted=(size, fields))
        if len(some) == 1 or part.size() <= PART_BYTES:
            yield part
        else:
            yield from (one for key in some for one in _settled_parts(records, [key], updates))


def _link_parts(records: EntityWork, keys: list[str]) -> Iterator[Part]:
    """Yield the rows of a branch's links to settled records."""
    for some in chunks(keys, SETTLED_AT_ONCE):
        part = Part(records.own_link_rows(some), records.entity, some)
        if len(some) == 1 or part.size() <= PART_BYTES:
            yield part
        else:
            yield from (one for key in some for one in _link_parts(records, [key]))


def _derived_parts(records: EntityWork) -> Iterator[Part]:
    yield from _settled_parts(records, [key for key in records.derived if key not in records.replaced], records.derived)
    for key in records.replaced:
        (part,) = _settled_parts(records, [key], records.derived)
        part.delete = True
        yield part


def _moved_parts(records: EntityWork) -> Iterator[Part]:
    for part in _settled_parts(records, records.merged_in_rows, dict.fromkeys(records.merged_in_rows)):
        part.expanded = part.has_only_moved = True
        yield part


def _expanded_part(records: EntityWork, record: Record, owns_records: bool) -> Part | None:
    rows = _packed(record.rows) | (_settled_rows(records, record) or _expanded_rows(records, record, owns_records))
    updates = record.updates if record.delete else record.unwritten | record.updates
    if not (rows or updates or record.delete):
        return None
    by_map: dict[str, Updates] = {record.name: updates} if updates else {}
    part = Part(rows, records.entity, [record.key], by_map, record.delete, True, ledgers_to=record.ledgers_to)
    part.is_renamed, part.has_only_moved = record.is_renamed, record.has_only_moved
    if record.merged.exists:
        part.first_counts = record.first_counts
    if record.removed and not record.delete:
        part.removed = {name for name in record.removed if name in updates or name not in record.merged.values}
    if record.echoed:
        part.echoed = {record.key: list(record.echoed.values())}
    return part


def _settled_rows(records: EntityWork, record: Record) -> PackedRows | None:
    """Return None unless the record is to be stored, and can be settled."""
    layout = records.layout
    if not (layout.settles and record.merged.exists and _is_worth_settling(records, record)):
        return None
    if not record.inherited.keys() <= layout.links.keys():  # from another node's version of the hub file
        return None
    links = {info.name: records.link(record, prefix) for prefix, info in layout.links.items()}
    if not record.apart.isdisjoint(record.dirty):
        return None
    branches = {info.name: links.pop(info.name) for prefix, info in layout.links.items() if prefix in record.apart}
    if any(link.found for link in (links | branches).values()):
        return None
    has_doubts = any(link.marks for link in links.values())
    if has_doubts and awaits_original((links | branches).values()):
        return None
    if has_doubts:
        links = without_compared_marks(records, record, links, branches)
    links = {name: link for name, link in links.items() if link != NO_LINK}
    settled = settle(record.merged, links, layout.counters, branches)
    if settled is None or len(packed := settled.pack()) > SETTLED_BYTES_MAX:
        return None
    if pieces.MARK in packed:  # the compiled routines would take a reference for the value
        return None
    rows: PackedRows = {prefix + record.key: None for prefix in records.link_rows(record.key)}
    rows[records.prefix + record.key] = packed
    return rows | _link_rows(record, [prefix for prefix in record.dirty if prefix not in layout.links])


def _is_worth_settling(records: EntityWork, record: Record) -> bool:
    """A record that only services write has one row anyway, and each of their edits would expand it again."""
    if not record.dirty.keys().isdisjoint(records.layout.links):
        return True
    if record.to_settle:
        return bool(records.link_rows(record.key))
    return record.merged_changed and (records.is_stored_settled(record.key) or bool(record.apart))


def _expanded_rows(records: EntityWork, record: Record, owns_records: bool) -> PackedRows:
    rows = _link_rows(record, list(record.dirty))
    if owns_records and record.merged.last_settled is not None:
        _leave_settled_form(records, record)
    if record.merged_changed:
        rows[records.prefix + record.key] = record.merged.pack()
    return rows


def _leave_settled_form(records: EntityWork, record: Record) -> None:
    """A record that has expanded carries its last settled row along, until each link in that has a row of its own."""
    current = set(records.link_rows(record.key)) - record.outdated
    with_own_rows = {*record.dirty, *current} & records.layout.links.keys()
    if with_own_rows and records.is_stored_settled(record.key):
        record.merged_changed = True  # a settled row tells a hub that is alone not to look for link rows
    if with_own_rows >= record.inherited.keys() and (with_own_rows or record.merged_changed):
        record.merged.last_settled, record.merged_changed = None, True


def _link_rows(record: Record, prefixes: list[str]) -> PackedRows:
    return {prefix + record.key: record.links[prefix].pack(record.dirty[prefix].policies) for prefix in prefixes}
