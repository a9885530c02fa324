"""Packed records in the chunks of a snapshot, which spare both nodes a Python object for each field.

The sender reads a *listing*: rows in key order, in which a (prefix, packed record) pair may take the place of adjacent
fields. The `records` column of a chunk holds such pairs by ascending prefix:

    the prefix, encoded like a key of the `keys` column; varint length; the packed record

In the column, a record's actor is a position in the chunk's actor table. The *unpacked size* of a packed record is the
bytes of the keys and rows that it stands for. Limits count that size, since a reader may unpack the record.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby

from crdtsync.kernels.pure.columns import Rows, rows_size
from crdtsync.kernels.pure.keys import Positions, append_key, next_key, position
from crdtsync.kernels.pure.packed_entries import NUMBER_LIMIT, REGISTER, ROW_KEY_MAX, Field, register_of
from crdtsync.kernels.pure.packed_records import (
    MALFORMED,
    PACKED_RECORD,
    Records,
    record_fields,
    record_pack,
    records_rows,
)
from crdtsync.kernels.pure.row_codec import LATEST, decode
from crdtsync.kernels.pure.varint import varint_decode, varint_encode

SENT_FIELDS_MAX = 256  # a map with more fields is sent as rows


def map_prefix(key: bytes) -> bytes:
    """Return the prefix of the top-level map that a key belongs to, or b"" if there is none."""
    end = key.find(0) + 2
    return key[:end] if end > 2 and key[end - 1 : end] == b"m" else b""


def record_of(rows: Rows) -> tuple[bytes, bytes] | None:
    """Return the prefix and the packed record that stand for sorted rows of one map, or None if none does."""
    prefix, fields, writes = map_prefix(rows[0][0]), list[Field](), set[tuple[int, int]]()
    if not prefix or len(rows) > SENT_FIELDS_MAX:
        return None
    for key, image in rows:
        name, row = key[len(prefix) : -len(REGISTER)], decode(image)
        if key != prefix + name + REGISTER or 0 in name or len(key) > ROW_KEY_MAX or row.kind != LATEST:
            return None
        fields.append(Field(name, row.latest.seq, row.latest.stamp, row.latest.payload or b""))
        writes.add((row.latest.actor, row.latest.stamp))
        if len(writes) > 1 or image != register_of(row.latest.actor, fields[-1]):
            return None
    fields.sort(key=lambda field: field.seq)
    (actor, stamp), seqs = writes.pop(), range(fields[0].seq, fields[0].seq + len(fields))
    if [field.seq for field in fields] != list(seqs) or max(seqs.stop, stamp) >= NUMBER_LIMIT:
        return None
    return prefix, record_pack(actor, seqs.start, stamp, [(field.name, field.payload) for field in fields])


def listing_rows(listing: Rows) -> Rows:
    """Return the rows that a listing stands for, in key order."""
    rows: Rows = []
    for key, image in listing:
        rows += sorted(zip(*records_rows({key: image}), strict=True)) if image[0] == PACKED_RECORD else [(key, image)]
    return rows


def listing_gather(listing: Rows) -> Rows:
    """Return the same rows, with each map as one packed record if that is possible, and otherwise as rows only."""
    gathered: Rows = []
    for _, pairs in groupby(listing, lambda pair: map_prefix(pair[0])):
        rows = listing_rows(list(pairs))
        record = record_of(rows)
        gathered += rows if record is None else [record]
    return gathered


def listing_reach(listing: Rows, size: int) -> tuple[int, int]:
    """Return how many of the first pairs it takes to reach an unpacked size, or all, and the size that they have."""
    count = total = 0
    while count < len(listing) and total < size:
        total += rows_size(listing_rows([listing[count]]))
        count += 1
    return count, total


def listing_split(listing: Rows) -> tuple[Rows, Rows, set[int]]:
    """Return the ordinary rows of a listing, its packed records, and the actors of those records."""
    records = [pair for pair in listing if pair[1][0] == PACKED_RECORD]
    rows = [pair for pair in listing if pair[1][0] != PACKED_RECORD]
    return rows, records, {record_fields(*pair)[0] for pair in records}


def records_pack(records: Rows, positions: dict[int, int]) -> tuple[bytes, int]:
    """Return the `records` column, with actors mapped to positions, and the number of rows that it stands for."""
    column, previous, count = bytearray(), b"", 0
    for prefix, record in records:
        append_key(column, previous, prefix)
        moved = _remapped(record, positions)
        column += varint_encode(len(moved)) + moved
        previous, count = prefix, count + len(record_fields(prefix, record)[1])
    return bytes(column), count


def records_unpack(column: bytes, mapping: list[int]) -> Records:
    """Return the packed records of a validated column in their order, with actor positions mapped to local indexes."""
    return {prefix: _remapped(record, mapping) for prefix, record in column_records(column)}


def column_records(column: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the unvalidated pairs of a `records` column. Raises ValueError unless their prefixes ascend."""
    previous, at = b"", 0
    while at < len(column):
        prefix, at = next_key(column, at, previous)
        size, at = varint_decode(column, at)
        if prefix <= previous or size > len(column) - at:
            raise ValueError(MALFORMED)
        yield prefix, column[at : at + size]
        previous, at = prefix, at + size


def _remapped(record: bytes, positions: Positions) -> bytes:
    actor, at = varint_decode(record, 1)
    return record[:1] + varint_encode(position(positions, actor)) + record[at:]
