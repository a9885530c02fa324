"""The framing of a backup file: records chained by their checksums. See docs/reference/backup-format.md."""

from __future__ import annotations

import struct
import zlib
from hashlib import blake2b
from typing import BinaryIO, NamedTuple

from crdtsync.errors import BackupDamaged, UnsupportedFormat

MAGIC = b"CRDTBKP1"
HEADER, CONTENTS, ROWS, KEPT, END = 1, 2, 3, 4, 5
KINDS = (HEADER, CONTENTS, ROWS, KEPT, END)
COMPRESSED = 1
HEAD = struct.Struct("<IIBB")  # length of the stored payload, crc, kind, flags
CHAIN = struct.Struct("<IBBI")  # checksummed ahead of the payload: previous crc, kind, flags, length
STORED_MAX = 2**31
SMALL_MAX = 64 * 1024 * 1024  # limit on a decompressed payload, in bytes, until the header gives the chunk size
LEVEL = 1  # zlib level: rows compress well at any level, and a backup should not be CPU-bound
DIGEST_BYTES = 32


def _checksum(before: int, kind: int, flags: int, stored: bytes) -> int:
    return zlib.crc32(stored, zlib.crc32(CHAIN.pack(before, kind, flags, len(stored))))


class RecordWriter:
    """Encodes the records of one file in sequence."""

    def __init__(self) -> None:
        self.records = 0
        self.bytes = len(MAGIC)
        self._crc = 0
        self._hash = blake2b(MAGIC, digest_size=DIGEST_BYTES)

    def record(self, kind: int, payload: bytes) -> bytes:
        """Return the next record, with its payload compressed if that makes it smaller."""
        packed = zlib.compress(payload, LEVEL)
        flags = COMPRESSED if len(packed) < len(payload) else 0
        stored = packed if flags else payload
        self._crc = _checksum(self._crc, kind, flags, stored)
        framed = HEAD.pack(len(stored), self._crc, kind, flags) + stored
        self._hash.update(framed)
        self.records += 1
        self.bytes += len(framed)
        return framed

    def digest(self) -> bytes:
        """Return the BLAKE2b-256 of all bytes so far."""
        return self._hash.digest()


class Record(NamedTuple):
    """A record whose checksum has been verified and whose payload has been decompressed."""

    kind: int
    payload: bytes
    before: bytes  # digest of the file before this record; set only for END


class RecordReader:
    """Decodes the records of one file in sequence. Corruption raises BackupDamaged with the path and offset."""

    def __init__(self, file: BinaryIO, path: str, size: int) -> None:
        """Read and check the magic bytes. Raises BackupDamaged, UnsupportedFormat."""
        self.path, self.records = path, 0
        self.expanded_max = SMALL_MAX
        self.offset = 0
        self._file, self._size, self._crc = file, size, 0
        self._hash = blake2b(digest_size=DIGEST_BYTES)
        magic = file.read(len(MAGIC))
        if magic and len(magic) < len(MAGIC) and MAGIC.startswith(magic):
            raise self.fault("the file is truncated")
        if magic[:7] == MAGIC[:7] and magic != MAGIC:
            raise UnsupportedFormat(f"{path} is a backup of format {magic[7:]!r}; this crdtsync reads {MAGIC[7:]!r}.")
        if magic != MAGIC:
            raise BackupDamaged(f"{path} is not a crdtsync backup.")
        self._hash.update(magic)

    def fault(self, what: str) -> BackupDamaged:
        """Return an error that reports the problem `what` at the current record."""
        return BackupDamaged(f"{self.path}: record {self.records + 1} at byte {self.offset:,}: {what}.")

    def go_on_in(self, file: BinaryIO) -> None:
        """Continue at the current offset in the reopened file. If it has been replaced, the checksum chain fails."""
        self._file = file
        self._read(self.offset)  # only the header and the contents, and a decrypted file cannot seek

    def _read(self, length: int) -> bytes:
        data = self._file.read(length)
        if len(data) < length:
            raise self.fault("the file is truncated")
        return data

    def next(self) -> Record:
        """Read the next record."""
        head = self._read(HEAD.size)
        length, crc, kind, flags = HEAD.unpack(head)
        if kind not in KINDS or flags not in (0, COMPRESSED):
            raise self.fault(f"unknown kind {kind} or flags {flags}")
        if length > min(STORED_MAX, self._size - self.offset - HEAD.size):
            raise self.fault("the file is truncated, or the length is wrong")
        stored = self._read(length)
        if _checksum(self._crc, kind, flags, stored) != crc:
            raise self.fault("it fails its checksum")
        before = self._hash.digest() if kind == END else b""
        payload = self._decompress(stored) if flags else stored
        self._crc = crc
        self._hash.update(head)
        self._hash.update(stored)
        self.records += 1
        self.offset = self._file.tell()
        return Record(kind, payload, before)

    def _decompress(self, stored: bytes) -> bytes:
        decompressor = zlib.decompressobj()
        try:
            payload = decompressor.decompress(stored, self.expanded_max)
        except zlib.error as error:
            raise self.fault(f"it cannot be decompressed ({error})") from error
        if decompressor.unconsumed_tail or decompressor.unused_data or not decompressor.eof:
            raise self.fault("it does not expand to one complete payload within the size limit")
        return payload

    def at_end(self) -> bool:
        """Return whether the end of the file has been reached."""
        return not self._file.read(1)
