"""The encoding of the row table's keys and checksummed values. See "Row table" in docs/reference/store-format.md."""

from __future__ import annotations

import struct
import zlib
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from hashlib import blake2b
from itertools import chain, groupby
from typing import Any, cast

import msgspec

from crdtsync.errors import StoreDamaged
from crdtsync.kernels import (
    LENGTH,
    LOG_KEY,
    NUMBER,
    PLAIN_MAX,
    BlockCursor,
    Entries,
    listing_gather,
    pairs_take,
    row_log_dots,
    row_read,
    table_read,
)
from crdtsync.rows.packed import Row
from crdtsync.storage.table.kv import READ_BYTES_MAX, Snapshot

META, ACTORS, BUCKETS, ROWS, LOG, DEAD = "meta", "actors", "buckets", "rows", "log", "dead"
DELETIONS = "deletions"
# Versions before format 1.5 read OLD_REQUESTS before they reach the WAL version check, and would fail on an entry that
# has a result. Hence the new database name.
REQUESTS, OLD_REQUESTS = "answers", "requests"
KEY_MAX = 511  # LMDB's limit
DECODE_BATCH = 500  # rows or log entries decoded by one call
LOOKUP_BATCH = 32  # rows per batched lookup; small, because their size is not known in advance
PREFIX = 4  # bytes of the bucket number that every key starts with
DIGEST = 16
STEM = KEY_MAX - PREFIX - DIGEST  # bytes that a long row key keeps before its digest: 491
assert PLAIN_MAX == KEY_MAX - PREFIX - 1  # a full-length key always ends in a digest, so no short key can collide

pack = msgspec.msgpack.Encoder().encode
unpack = msgspec.msgpack.Decoder().decode


def prefix(bucket: int) -> bytes:
    """Return the prefix of all table keys of a bucket."""
    return NUMBER.pack(bucket)


def physical(bucket: int, rowkey: bytes) -> bytes:
    """Return a row's key in the table. A key that would be too long is truncated and followed by its digest."""
    if len(rowkey) <= PLAIN_MAX:
        return NUMBER.pack(bucket) + rowkey
    return NUMBER.pack(bucket) + rowkey[:STEM] + blake2b(rowkey, digest_size=DIGEST).digest()


def decode_row(key: bytes, value: bytes) -> Row | None:
    """Return (row key, encoded row), or None if the checksum fails."""
    if len(value) < 6 or LENGTH.unpack_from(value)[0] != zlib.crc32(memoryview(value)[4:], zlib.crc32(key)):
        return None
    if value[4] == 0:
        return key[PREFIX:], value[5:]
    end = 9 + LENGTH.unpack_from(value, 5)[0]
    return value[9:end], value[end:]


def rowkey_of(key: bytes, value: bytes) -> bytes | None:
    """Return the probable row key of a row that fails its checksum, or None if the key is lost too."""
    if len(key) < KEY_MAX:
        return key[PREFIX:]
    rowkey = value[9 : 9 + LENGTH.unpack_from(value, 5)[0]] if len(value) > 9 else b""
    return rowkey if physical(NUMBER.unpack_from(key)[0], rowkey) == key else None


def decode_log(key: bytes, value: bytes) -> bytes | None:
    """Return the physical key that an event log entry refers to, or None if the checksum fails."""
    row = key[:PREFIX] + value[4:]
    return row if value[:4] == LENGTH.pack(zlib.crc32(row, zlib.crc32(key))) else None


def displaced(snapshot: Snapshot, bucket: int, value: bytes) -> bytes | None:
    """If an intact value is stored under a corrupt key and is missing under its own, return its row key.

    The value's events lead to its original key through the event log. The checksum, which covers the key, confirms it.
    """
    try:
        dots = row_log_dots(value[5:] if value[4:5] == b"\0" else value[9 + LENGTH.unpack_from(value, 5)[0] :])
        entries = [LOG_KEY.pack(bucket, actor, seq) for actor, seq in dots]
    except (ValueError, struct.error):  # the value itself is corrupt
        return None
    for at in entries:
        key = decode_log(at, snapshot.get(LOG, at) or b"")
        if key is not None and (row := decode_row(key, value)) is not None:
            return row[0] if snapshot.get(ROWS, key) is None else None
    return None


def number_of(key: bytes) -> int:
    """Decode the key of an actor, bucket or request. Only the value's checksum shows whether the key is intact."""
    return int.from_bytes(key, "big")


def encode_meta(key: bytes, value: Any) -> bytes:
    """Encode a value as checksummed MessagePack."""
    body = pack(value)
    return LENGTH.pack(zlib.crc32(body, zlib.crc32(key))) + body


def is_intact_meta(key: bytes, value: bytes) -> bool:
    """Return whether the output of `encode_meta` matches its checksum."""
    return len(value) > 4 and LENGTH.unpack_from(value)[0] == zlib.crc32(value[4:], zlib.crc32(key))


def decode_meta(key: bytes, value: bytes, what: str) -> Any:
    """Decode the output of `encode_meta`. Raises StoreDamaged, naming `what`."""
    if not is_intact_meta(key, value):
        raise StoreDamaged(f"The row table's {what} fails its checksum.")
    try:
        return unpack(value[4:])
    except msgspec.DecodeError as error:
        raise StoreDamaged(f"The row table's {what} cannot be read: {error}.") from error


def flat(clock: dict[int, int]) -> list[int]:
    """Flatten a version vector to a list: actor, seq, actor, seq, ..."""
    return list(chain.from_iterable(clock.items()))


def unflat(numbers: list[int]) -> dict[int, int]:
    """Decode the output of `flat`."""
    return dict(zip(numbers[::2], numbers[1::2], strict=True))


Damage = Callable[[bytes, bytes], None]  # called with the physical key and value of a row that fails its checksum


def read_row(snapshot: Snapshot, bucket: int, rowkey: bytes, damage: Damage) -> bytes | None:
    """Return the encoded row, or None. A corrupt row is reported to `damage` and returned as None."""
    key = physical(bucket, rowkey)
    value = snapshot.get(ROWS, key)
    if value is None:
        return None
    image = row_read(bucket, rowkey, value)
    if image is not None:
        return image
    row = decode_row(key, value)  # a long key, or corruption
    if row is None or row[0] != rowkey:
        damage(key, value)
        return None
    return row[1]


def read_many(snapshot: Snapshot, bucket: int, rowkeys: list[bytes], damage: Damage) -> list[Row]:
    """Return the rows that exist, in no particular order. Corrupt rows are reported to `damage` and omitted."""
    head = NUMBER.pack(bucket)
    plain = sorted([head + key for key in rowkeys if len(key) < STEM])
    pairs = snapshot.get_many(ROWS, plain)
    rows: list[Row] = []
    done = table_read(pairs, PREFIX + STEM, rows)
    rows += _decoded(pairs[done:], damage)
    for key in rowkeys if len(plain) < len(rowkeys) else ():
        if len(key) >= STEM:
            image = read_row(snapshot, bucket, key, damage)
            if image is not None:
                rows.append((key, image))
    return rows


def all_intact(snapshot: Snapshot, bucket: int) -> bool:
    """Return whether every row of a bucket passes its checksum."""
    pairs = snapshot.range(ROWS, prefix(bucket), prefix(bucket + 1))
    while some := pairs_take(pairs, DECODE_BATCH, READ_BYTES_MAX)[0]:
        done = table_read(some, KEY_MAX, [])  # stops at a long key too
        if any(decode_row(*pair) is None for pair in some[done:]):
            return False
    return True


def seeker(snapshot: Snapshot, database: str) -> Callable[[bytes], Iterator[tuple[bytes, bytes]]]:
    """Return a function that iterates over a database's pairs from a key on. Each call ends the previous iterator.

    On LMDB it reuses the cursor behind `finder`, because opening a range for each record would take as long as reading
    its rows. Corrupt pages and blocks then raise lmdb.Error.
    """
    cursor = getattr(snapshot.finder(database), "__self__", None)
    if not isinstance(cursor, BlockCursor):
        return partial(snapshot.range, database)
    return lambda key: cursor if cursor.set_range(key) else iter(())


def read_rows(
    snapshot: Snapshot, bucket: int, start: bytes, stop: bytes | None, damage: Damage, wanted: int = DECODE_BATCH,
    clock: dict[int, int] | None = None,
) -> Iterator[Row]:  # fmt: skip
    """Iterate over the rows with start <= row key < stop in key order. Corrupt ones go to `damage` instead.

    Keys of up to 490 bytes are already in order in the table. Longer ones are read in groups that share their first 491
    bytes, and sorted here. `wanted` limits the read-ahead for callers that need only a few rows. With `clock`, it
    may leave out rows that have no event beyond that version vector.
    """
    return chain.from_iterable(_read_pages(snapshot, bucket, start, stop, damage, min(wanted, DECODE_BATCH), clock))


def read_listing(snapshot: Snapshot, bucket: int, start: bytes, most: int, size: int) -> Entries:
    """Return up to `most` rows and packed records from the row key `start` on, of about `size` bytes at most.

    It stops before a long key or a corrupt row, which `read_rows` handles.
    """
    if len(start) >= STEM:
        return Entries()
    first, last, size = prefix(bucket) + start, prefix(bucket + 1), min(size, READ_BYTES_MAX)
    if hasattr(snapshot, "listing"):  # only LMDB's snapshots have packed entries
        return cast("Entries", snapshot.listing(first, last, most, size))
    rows: list[Row] = []
    table_read(pairs_take(snapshot.range(ROWS, first, last), most, size)[0], PREFIX + STEM, rows)
    return listing_gather(Entries(rows))


def _read_pages(
    snapshot: Snapshot, bucket: int, start: bytes, stop: bytes | None, damage: Damage, most: int,
    clock: dict[int, int] | None,
) -> Iterator[Iterable[Row]]:  # fmt: skip
    """Implement `read_rows`, without a Python frame for each row."""
    head = NUMBER.pack(bucket)
    first: bytes | None = head + start[:STEM]
    last = NUMBER.pack(bucket + 1) if stop is None else head + stop if len(stop) < STEM else after(head + stop[:STEM])
    plain_rows = getattr(snapshot, "plain_rows", None)  # only LMDB's snapshots have it
    if plain_rows is not None:
        first = yield from plain_rows(first, last, most, clock)
    if first is None:
        return
    pairs = snapshot.range(ROWS, first, last)
    while some := pairs_take(pairs, most, READ_BYTES_MAX)[0]:
        rows: list[Row] = []
        done = table_read(some, PREFIX + STEM, rows)
        yield rows
        for number in range(done, len(some)):
            if len(some[number][0]) >= PREFIX + STEM:
                yield _read_long(chain(some[number:], pairs), start, stop, damage)
                return
            yield _decoded(some[number : number + 1], damage)


def _read_long(pairs: Iterator[tuple[bytes, bytes]], start: bytes, stop: bytes | None, damage: Damage) -> Iterator[Row]:
    """Continue `read_rows` from the first long key."""
    for long, group in groupby(pairs, key=_stem):
        decoded = _decoded(group, damage)
        for row in decoded if long is None else sorted(decoded):
            if row[0] >= start and (stop is None or row[0] < stop):
                yield row


def _stem(pair: tuple[bytes, bytes]) -> bytes | None:
    return None if len(pair[0]) < PREFIX + STEM else pair[0][: PREFIX + STEM]


def _decoded(pairs: Iterable[tuple[bytes, bytes]], damage: Damage) -> Iterator[Row]:
    for key, value in pairs:
        row = decode_row(key, value)
        if row is None:
            damage(key, value)
        else:
            yield row


def after(key: bytes) -> bytes | None:
    """Return the least key greater than all keys that start with `key`, or None if there is none."""
    stem = key.rstrip(b"\xff")
    return stem[:-1] + bytes((stem[-1] + 1,)) if stem else None
