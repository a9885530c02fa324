"""Side files: small tables beside the WAL segments, each replaced atomically.

A side file holds only what peers can send again, so neither a corrupt file nor a full disk stops the store.

    magic "CRDTSID1", u32 CRC-32 of the body (little-endian), body in MessagePack
"""

from __future__ import annotations

import logging
import zlib
from collections import Counter
from typing import Generic, TypeVar

import msgspec

from crdtsync.errors import DiskFull
from crdtsync.storage.wal.disk import Disk, is_from_signal

log = logging.getLogger("crdtsync.storage")
K = TypeVar("K")
V = TypeVar("V")
MAGIC = b"CRDTSID1"


def _header(body: bytes) -> bytes:
    return MAGIC + zlib.crc32(body).to_bytes(4, "little")


class SideFile(Generic[K, V]):
    """One table in one file."""

    def __init__(self, disk: Disk, name: str, shape: type[dict[K, V]], counters: Counter[str]) -> None:
        self._disk, self._name, self._shape, self._counters = disk, name, shape, counters

    def read(self) -> dict[K, V]:
        """Return the table, or an empty one if the file is missing or corrupt. Raises OSError."""
        try:
            data = self._disk.read(self._name)
        except FileNotFoundError:
            return {}
        body = data[len(MAGIC) + 4 :]
        try:
            if not data.startswith(_header(body)):
                raise ValueError("wrong checksum")
            return msgspec.msgpack.decode(body, type=self._shape)
        except (ValueError, msgspec.DecodeError) as error:
            self._failed(f"is corrupt and is ignored: {error}")
            return {}

    def write(self, table: dict[K, V]) -> bool:
        """Replace the file durably.  Returns False, and logs why, if the disk refuses."""
        body = msgspec.msgpack.encode(table)
        try:
            self._disk.write(self._name, _header(body) + body)
        except (DiskFull, OSError) as error:
            if isinstance(error, OSError) and is_from_signal(error):
                raise
            self._failed(f"could not be written: {error}")
            return False
        return True

    def _failed(self, problem: str) -> None:
        self._counters["side_file_failed"] += 1
        log.warning("The file journal/%s %s", self._name, problem)
