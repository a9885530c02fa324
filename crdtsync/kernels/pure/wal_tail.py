"""Appending CRC-chained records to the write-ahead log. docs/reference/store-format.md specifies the format.

A *run* is a record that ends with two slots, for a counter's cell that is written repeatedly. As long as no record
follows it and no sync has begun, the cell's next step overwrites the older slot. The first step is written to both,
because an empty slot would be indistinguishable from one that the disk lost. The next record's CRC is chained on the
last step, so if the disk loses that step, the following record is invalid too.
"""

from __future__ import annotations

import struct
import zlib
from typing import Any

from crdtsync.support.portable.files import write_at

RECORD = struct.Struct("<IIQQ")  # length and flags, crc, number, synced number
SEALED = struct.Struct("<IQQ")  # what a record's crc covers before its payload
SLOT = struct.Struct("<QQQI")  # seq, increments, decrements, and their crc seeded with the record's crc
RUN = 1 << 29  # flag of a record that ends with two slots
SLOTS_SIZE = 2 * SLOT.size
ZEROS_SIZE = 1 << 16


def write_zeros(file: int, size: int) -> None:
    """Fill the first `size` bytes of a file with zeros. Raises OSError.

    Linux caches a file in units (folios) as large as the writes that created it, and a write through a mapping dirties
    a whole unit. Larger writes would make every sync write more, and smaller ones would cause more page faults.
    """
    zeros, offset = memoryview(bytes(ZEROS_SIZE)), 0
    while offset < size:
        offset += write_at(file, zeros[: size - offset], offset)


def encode_record(payload: bytes, flags: int, number: int, synced: int, seed: int) -> tuple[bytes, int]:
    """Return (encoded record, its crc)."""
    length = len(payload) | flags
    crc = zlib.crc32(payload, zlib.crc32(SEALED.pack(length, number, synced), seed))
    return RECORD.pack(length, crc, number, synced) + payload, crc


def encode_run(payload: bytes, number: int, synced: int, seed: int) -> tuple[bytes, int]:
    """Return (encoded run without its slots, its crc). The length includes the slots, but the crc does not."""
    length = (len(payload) + SLOTS_SIZE) | RUN
    crc = zlib.crc32(payload, zlib.crc32(SEALED.pack(length, number, synced), seed))
    return RECORD.pack(length, crc, number, synced) + payload, crc


def encode_slot(seq: int, ups: int, downs: int, seed: int) -> bytes:
    """Encode a slot of the run whose crc is `seed`."""
    body = SLOT.pack(seq, ups, downs, 0)[:-4]
    return body + zlib.crc32(body, seed).to_bytes(4, "little")


def decode_slots(data: bytes, seed: int) -> tuple[tuple[int, int, int, int], bool] | None:
    """Return ((seq, ups, downs, crc) of the newer valid slot, whether both are valid), or None if neither is."""
    good: list[tuple[int, int, int, int]] = []
    for at in (0, SLOT.size):
        seq, ups, downs, crc = SLOT.unpack_from(data, at)
        if seq and crc == zlib.crc32(data[at : at + SLOT.size - 4], seed):
            good.append((seq, ups, downs, crc))
    return (max(good), len(good) == 2) if good else None


def _crc_of(slot: bytes) -> int:
    return int.from_bytes(slot[-4:], "little")


class WalTail:
    """The end of the current WAL segment. Its owner checks for space and handles failures."""

    __slots__ = ("_at", "_crc", "_turn", "next", "offset", "seed", "segment", "synced", "synced_offset")

    def __init__(self, next: int, seed: int, synced: int) -> None:
        """`next` is the next record's number, `seed` the crc it is chained on, `synced` the last durable number."""
        self.next, self.seed, self.synced = next, seed, synced
        self.segment: Any = None
        self.offset = 0
        self.synced_offset = 0  # the segment is synced up to here; 0: not yet synced
        self._at = 0  # offset of the open run's slots; 0: no run is open
        self._turn = 0  # the slot that the next step overwrites
        self._crc = 0  # the run's crc, which seeds its slots

    def begin(self, segment: Any, offset: int) -> None:
        """Continue in another segment."""
        self.seal()
        self.segment, self.offset, self.synced_offset = segment, offset, 0

    def release_segment(self) -> None:
        """Release the segment before it is closed."""
        self.seal()
        self.segment = None

    def append(self, payload: bytes, flags: int = 0) -> int:
        """Append a record and return its number. Raises OSError, after which the record's state is unknown."""
        self._at = 0
        data, crc = encode_record(payload, flags, self.next, self.synced, self.seed)
        return self._added(data, crc)

    def append_run(self, payload: bytes, seq: int, ups: int, downs: int) -> int:
        """Append an open run with its first step, and return its number. Raises OSError."""
        self._at = 0
        data, crc = encode_run(payload, self.next, self.synced, self.seed)
        slots = self.offset + len(data)
        slot = encode_slot(seq, ups, downs, crc)
        number = self._added(data + 2 * slot, _crc_of(slot))
        self._at, self._turn, self._crc = slots, 1, crc
        return number

    def _added(self, data: bytes, seed: int) -> int:
        self.segment.write(self.offset, data)
        number = self.next
        self.offset += len(data)
        self.next, self.seed = number + 1, seed
        return number

    def step(self, seq: int, ups: int, downs: int) -> None:
        """Write a step over the open run's older slot. Raises OSError, or ValueError if no run is open."""
        if not self._at:
            raise ValueError("no run is open")
        slot = encode_slot(seq, ups, downs, self._crc)
        self.segment.write(self._at + self._turn * SLOT.size, slot)
        self._turn, self.seed = 1 - self._turn, _crc_of(slot)

    @property
    def open(self) -> bool:
        """Whether the last record is a run that accepts more steps."""
        return self._at > 0

    def seal(self) -> None:
        """Close the open run. A record must not change once a sync or a checkpoint covers it."""
        self._at = 0
