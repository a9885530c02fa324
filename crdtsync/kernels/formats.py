"""The constants and byte layouts that Python code shares with the kernels. They must match those in native/.

docs/reference/store-format.md specifies the formats.
"""

from __future__ import annotations

import struct
import zlib
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from crdtsync._native import Entries

# The first byte of an encoded row: one of the four row kinds, or a packed record.
PRESENCE, VALUES, LATEST, CELL, PACKED_RECORD = range(5)

# How an operation writes its single row: not on the fast path; a counter's cell (increments only, or both directions);
# a set element; or the object's only row (a presence row, an LWW value, a multi-value row).
SLOW_PATH, BY_GROWTH, BY_STEP, BY_ELEMENT, BY_PRESENCE, BY_VALUE, BY_VALUES = range(7)
BY_FIELDS = 101  # the `fast_path` of a record operation

# -- the row table

PLAIN_MAX = 506  # longest row key that is stored verbatim, after the bucket number
LOG_KEY = struct.Struct(">IIQ")  # bucket, actor, seq
NUMBER = struct.Struct(">I")
LENGTH = struct.Struct("<I")


class TableChanges(NamedTuple):
    """The changes that one commit makes to the row table. `table_rows` adds to them."""

    rows: Entries
    log: Entries
    marks: Entries  # tombstone marks to add
    gone: Entries  # keys of rows to delete
    stale: Entries  # keys of log entries to delete
    alive: Entries  # keys of tombstone marks to delete


def encode_log(key: bytes, row: bytes) -> bytes:
    """Return the checksummed value of a log entry that points to the row with the physical key `row`."""
    return LENGTH.pack(zlib.crc32(row, zlib.crc32(key))) + row[NUMBER.size :]


# -- the write-ahead log

RECORD = struct.Struct("<IIQQ")  # length and flags, crc, number, synced number
SEALED = struct.Struct("<IQQ")  # what a record's crc covers before its payload
SLOT = struct.Struct("<QQQI")  # seq, increments, decrements, and their crc seeded with the record's crc
RUN = 1 << 29  # flag of a record that ends with two slots
SLOTS_SIZE = 2 * SLOT.size


def decode_slots(data: bytes, seed: int) -> tuple[tuple[int, int, int, int], bool] | None:
    """Return ((seq, ups, downs, crc) of the newer valid slot, whether both are valid), or None if neither is."""
    good: list[tuple[int, int, int, int]] = []
    for at in (0, SLOT.size):
        seq, ups, downs, crc = SLOT.unpack_from(data, at)
        if seq and crc == zlib.crc32(data[at : at + SLOT.size - 4], seed):
            good.append((seq, ups, downs, crc))
    return (max(good), len(good) == 2) if good else None
