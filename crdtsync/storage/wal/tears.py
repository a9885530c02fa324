"""Tells an invalid record that a crash has torn from one that is corrupt, when nothing shows that it was synced.

A segment begins as zeros, so a write that was cut short lacks bytes and has no wrong ones. Because a whole record may
have zeros too, the checksum is also asked whether a single wrong byte explains the failure.
"""

from __future__ import annotations

import zlib

from crdtsync.kernels import RECORD, RUN, SEALED, SLOTS_SIZE
from crdtsync.storage.wal.framing import LENGTH, RECORD_SIZE, Position, Record, decode_record

SECTOR = 512  # a power cut loses whole sectors
GAP = bytes(16)  # the least that is missing inside a record whose process died while copying it
SEARCHED = 4096  # bytes; in a longer record, chance would too often find a wrong byte
POLYNOMIAL, TOP_BIT = 0xEDB88320, 1 << 31  # of CRC-32, reflected


def is_corrupt(data: bytes, at: Position, major: int, follows_run: bool) -> bool:
    """Return whether no crash can have left the invalid record at this position of a segment."""
    start = at.offset
    if start + RECORD_SIZE > len(data):
        return True
    if not any(data[start : start + SECTOR - start % SECTOR]):
        return False
    length, crc, number, synced = RECORD.unpack_from(data, start)
    end = start + RECORD_SIZE + (length & LENGTH)
    if end > len(data) or _has_wrong_length(data[start : start + SEARCHED], at, major):
        return True
    if not any(data[(end - 1) // SECTOR * SECTOR : end]):
        return False
    body = data[start + RECORD_SIZE : end]
    payload = body[:-SLOTS_SIZE] if length & RUN else body
    if body and _has_wrong_byte(SEALED.pack(length, number, synced) + payload, at.seed, crc):
        return True
    # The record after a run also fails if the run's last step, on which it is chained, has not reached the disk.
    return not (follows_run or data[end - 1] == 0 or GAP in body)


def has_corrupt_slot(run: bytes) -> bool:
    """Return whether the invalid slot of a run has one wrong byte. A torn one has parts of two steps."""
    seed, size = RECORD.unpack_from(run)[1], SLOTS_SIZE // 2
    slots = (run[-SLOTS_SIZE:-size], run[-size:])
    return any(slot[-1] and _has_wrong_byte(slot[:-4], seed, int.from_bytes(slot[-4:], "little")) for slot in slots)


def _has_wrong_length(data: bytes, at: Position, major: int) -> bool:
    others = (data[:place] + bytes((byte,)) + data[place + 1 :] for place in range(4) for byte in range(256))
    return any(isinstance(decode_record(other, 0, at.record, at.seed, major), Record) for other in others)


def _has_wrong_byte(message: bytes, seed: int, crc: int) -> bool:
    """Return whether changing one byte of the crc, or of the message except for a zero at its end, makes them agree."""
    difference = zlib.crc32(message, seed) ^ crc
    if not difference or len(message) > SEARCHED:
        return False
    if difference.to_bytes(4).count(0) == 3:
        return True
    for place in reversed(range(len(message))):  # running the CRC backwards leads to the byte that has caused it
        for _ in range(8):
            difference = (difference ^ POLYNOMIAL) << 1 | 1 if difference & TOP_BIT else difference << 1
        if difference < 256:
            return any(message[place:])
    return False
