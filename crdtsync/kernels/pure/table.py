"""Encoding and reading the row table's entries: checksummed rows, log entries and tombstone marks.

The format is specified in docs/reference/store-format.md, "Row table".
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Callable, Iterator
from typing import NamedTuple

from crdtsync.kernels.pure.digest import MASK, rows_digest
from crdtsync.kernels.pure.entries import Entries
from crdtsync.kernels.pure.rows import row_dead, row_log_dots

PLAIN, LONG = b"\0", b"\1"
PLAIN_MAX = 506  # longest row key that is stored verbatim, after the bucket number
LOG_KEY = struct.Struct(">IIQ")  # bucket, actor, seq
NUMBER = struct.Struct(">I")
LENGTH = struct.Struct("<I")
ENTRY_HEAD = struct.Struct("<HI")  # lengths of the key and the value of a packed entry
PREFIX = 4  # bytes of the bucket number that every key starts with
NO_DOTS: list[tuple[int, int]] = []
Pairs = list[tuple[bytes, bytes]]


class TableChanges(NamedTuple):
    """The changes that one commit makes to the row table. `table_rows` adds to them."""

    rows: Entries
    log: Entries
    marks: Entries  # tombstone marks to add
    gone: Entries  # keys of rows to delete
    stale: Entries  # keys of log entries to delete
    alive: Entries  # keys of tombstone marks to delete


def encode_row(key: bytes, rowkey: bytes, image: bytes) -> bytes:
    """Return the checksummed value of a row under its physical `key`."""
    body = PLAIN + image if len(rowkey) <= PLAIN_MAX else LONG + LENGTH.pack(len(rowkey)) + rowkey + image
    return LENGTH.pack(zlib.crc32(body, zlib.crc32(key))) + body


def encode_log(key: bytes, row: bytes) -> bytes:
    """Return the checksummed value of a log entry that points to the row with the physical key `row`."""
    return LENGTH.pack(zlib.crc32(row, zlib.crc32(key))) + row[PREFIX:]


def table_rows(
    number: int,
    rows: dict[bytes, bytes | None],
    origin: dict[bytes, bytes | None],
    changes: tuple[Entries, Entries, Entries, Entries, Entries, Entries],
    physical: Callable[[int, bytes], bytes],
) -> tuple[int, int, int, int]:
    """Add the changes that store `rows` in bucket `number`. `origin` has the versions now in the table.

    `changes` is a TableChanges, and `physical` returns the physical key for a row key that is too long. Returns the
    change in the number of rows, the change in the number of tombstones, the bytes of keys and rows written, and the
    change in the digest modulo 2^128. `rows` must not change meanwhile; the compiled kernel releases the GIL.
    """
    more = dead = size = digest = 0
    out = TableChanges(*changes)
    for rowkey, image in rows.items():
        old = origin.get(rowkey)
        key = NUMBER.pack(number) + rowkey if len(rowkey) <= PLAIN_MAX else physical(number, rowkey)
        is_dead, dots = (False, NO_DOTS) if image is None else (row_dead(image), row_log_dots(image))
        was_dead, known = (False, NO_DOTS) if old is None else (row_dead(old), row_log_dots(old))
        if image is None:
            out.gone.add_keys([key])
        else:
            out.rows.add([(key, encode_row(key, rowkey, image))])
            size += len(rowkey) + len(image)
        more += (image is not None) - (old is not None)
        out.stale.add_keys([LOG_KEY.pack(number, *dot) for dot in known if dot not in dots])
        named = [LOG_KEY.pack(number, *dot) for dot in dots if dot not in known]
        out.log.add([(at, encode_log(at, key)) for at in named])
        if is_dead != was_dead:
            dead += is_dead - was_dead
            (out.marks if is_dead else out.alive).add_keys([key])
        digest += rows_digest([(rowkey, image)]) - rows_digest([(rowkey, old)])
    return more, dead, size, digest & MASK


def pairs_take(pairs: Iterator[tuple[bytes, bytes]], most: int, size: int) -> tuple[Pairs, bool]:
    """Take up to `most` pairs, stopping once they total `size` bytes. Also returns whether there may be more."""
    taken: Pairs = []
    while len(taken) < most and size > 0:
        pair = next(pairs, None)
        if pair is None:
            return taken, False
        taken.append(pair)
        size -= len(pair[0]) + len(pair[1])
    return taken, True


def entries_pack(entries: Entries, start: int, stop: int) -> bytes:
    """Concatenate the entries at indexes range(start, stop), each after its lengths. Raises ValueError."""
    try:
        return b"".join(
            ENTRY_HEAD.pack(len(key), len(value)) + key + value for key, value in entries.pairs(start, stop)
        )
    except struct.error:
        raise ValueError("a key is too long") from None


def entries_unpack(packed: bytes, entries: Entries) -> None:
    """Add the output of `entries_pack` to `entries`. Raises ValueError."""
    end = 0
    while end < len(packed):
        start = end + ENTRY_HEAD.size
        if start > len(packed):
            raise ValueError("an entry is truncated")
        key, value = ENTRY_HEAD.unpack_from(packed, end)
        end = start + key + value
        if end > len(packed):
            raise ValueError("an entry is truncated")
        entries.add([(packed[start : start + key], packed[start + key : end])])


def table_read(pairs: Pairs, most: int, rows: Pairs) -> int:
    """Decode pairs of the row table, append them to `rows`, and return their number.

    Stops at the first pair that is corrupt, or whose key has `most` bytes or more.
    """
    for number, (key, value) in enumerate(pairs):
        if not isinstance(key, bytes) or not isinstance(value, bytes):
            raise TypeError("keys and values must be bytes")
        if len(value) < 6 or not PREFIX <= len(key) < most or value[4:5] != PLAIN:
            return number
        if LENGTH.unpack_from(value)[0] != zlib.crc32(value[4:], zlib.crc32(key)):
            return number
        rows.append((key[PREFIX:], value[5:]))
    return len(pairs)


def row_read(number: int, rowkey: bytes, value: bytes) -> bytes | None:
    """Return the encoded row in a table value of bucket `number`, or None if it is corrupt or has a long key."""
    if len(value) < 6 or len(rowkey) > PLAIN_MAX or value[4:5] != PLAIN:
        return None
    if LENGTH.unpack_from(value)[0] != zlib.crc32(value[4:], zlib.crc32(NUMBER.pack(number) + rowkey)):
        return None
    return value[5:]


def log_read(pairs: Pairs, most: int, rowkeys: list[bytes]) -> int:
    """Append the row keys that entries of the table's log point to, and return their number.

    Stops at the first entry that is corrupt, or points to a physical key of `most` bytes or more.
    """
    for number, (key, value) in enumerate(pairs):
        if not isinstance(key, bytes) or not isinstance(value, bytes):
            raise TypeError("keys and values must be bytes")
        row = key[:PREFIX] + value[PREFIX:]
        if len(key) < PREFIX or len(row) >= most or value[:4] != LENGTH.pack(zlib.crc32(row, zlib.crc32(key))):
            return number
        rowkeys.append(value[PREFIX:])
    return len(pairs)
