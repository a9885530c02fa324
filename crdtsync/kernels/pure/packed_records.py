"""Packed records: all fields of a new record as one row, in the write-ahead log, the memtable and snapshots.

Its key is the map's prefix, `name NUL m`, which is no row key. It stands for n live registers that one actor has
written with consecutive events and one timestamp:

    u8 4; varint actor, first seq, stamp, n; n x (varint len, field name, varint len, payload)

The fields are in the order of their events. Functions take `records` as {prefix: packed record}. A malformed one raises
ValueError. Those from a peer must pass `records_check` first, which also looks at their names and values.
"""

from __future__ import annotations

from crdtsync.kernels.pure.digest import MASK, rows_digest
from crdtsync.kernels.pure.entries import Entries
from crdtsync.kernels.pure.packed_entries import (
    NUMBER_LIMIT,
    OF_LOG,
    OF_ROWS,
    REGISTER,
    ROW_KEY_MAX,
    Field,
    Owner,
    as_puts,
    packed_items,
    register_of,
)
from crdtsync.kernels.pure.varint import varint_decode, varint_encode

PACKED_RECORD = 4  # follows the row kinds
ACTOR_MAX = 2**32 - 1
MALFORMED = "a packed record is malformed"
Records = dict[bytes, bytes]


def record_pack(actor: int, first: int, stamp: int, fields: list[tuple[bytes, bytes]]) -> bytes:
    """Return the packed record of (name, payload) pairs, as the compiled `Draft.run_page` makes it."""
    head = bytes([PACKED_RECORD]) + b"".join(map(varint_encode, (actor, first, stamp, len(fields))))
    return head + b"".join(varint_encode(len(text)) + text for field in fields for text in field)


def record_fields(prefix: bytes, record: bytes) -> tuple[int, list[Field]]:
    """Return a record's actor and its fields."""
    try:
        actor, at = varint_decode(record, 1)
        first, at = varint_decode(record, at)
        stamp, at = varint_decode(record, at)
        count, at = varint_decode(record, at)
        fields: list[Field] = []
        for seq in range(first, first + count):
            name, at = _text(record, at)
            payload, at = _text(record, at)
            fields.append(Field(name, seq, stamp, payload))
    except ValueError:
        raise ValueError(MALFORMED) from None
    in_range = actor <= ACTOR_MAX and first > 0 and max(first + len(fields), stamp) < NUMBER_LIMIT
    if record[0] != PACKED_RECORD or at != len(record) or not fields or not in_range:
        raise ValueError(MALFORMED)
    if any(len(prefix + field.name + REGISTER) > ROW_KEY_MAX for field in fields):
        raise ValueError(MALFORMED)
    return actor, fields


def _text(record: bytes, at: int) -> tuple[bytes, int]:
    size, start = varint_decode(record, at)
    return record[start : start + size], start + size


def records_rows(records: Records) -> tuple[list[bytes], list[bytes]]:
    """Return the keys and the encoded rows of all fields."""
    keys, images = [], []
    for prefix, record in records.items():
        actor, fields = record_fields(prefix, record)
        keys += [prefix + field.name + REGISTER for field in fields]
        images += [register_of(actor, field) for field in fields]
    return keys, images


def records_keys(keys: list[bytes], records: Records) -> list[bytes]:
    """Return `keys`, with the row keys of each record's fields in the place of its prefix."""
    return [each for key in keys for each in (records_rows({key: records[key]})[0] if key in records else [key])]


def records_size(records: Records) -> tuple[int, int]:
    """Return the number of fields, and how many more bytes their rows would take in a WAL record."""
    keys, images = records_rows(records)
    return len(keys), _logged_size([*keys, *images]) - _logged_size([*records, *records.values()])


def _logged_size(items: list[bytes]) -> int:
    return sum(size + (2 if size < 1 << 8 else 3 if size < 1 << 16 else 5) for size in map(len, items))


def table_records(number: int, records: Records, rows: Entries, log: Entries) -> tuple[int, int, int]:
    """Like `table_rows`, for records that replace no row: add their packed entries to a commit's puts.

    Returns the number of rows, their bytes with their keys, and their digest. The compiled kernel releases the GIL, and
    `records` must not change meanwhile.
    """
    for prefix, record in records.items():
        actor, fields = record_fields(prefix, record)
        events = [Field(field.name, field.seq) for field in fields]
        log.add(as_puts(packed_items(Owner(OF_LOG, number, actor, prefix), events)))
        rows.add(as_puts(packed_items(Owner(OF_ROWS, number, actor, prefix), sorted(fields))))
    keys, images = records_rows(records)
    return len(keys), sum(map(len, keys + images)), rows_digest(list(zip(keys, images, strict=True))) & MASK
