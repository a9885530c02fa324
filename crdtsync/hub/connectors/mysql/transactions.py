"""The event that begins a transaction in the log, and the stream's count of transactions."""

from __future__ import annotations

import struct
import time
import zlib
from functools import lru_cache
from uuid import UUID

from msgspec import Struct

from crdtsync.hub.connectors.mysql import gtids
from crdtsync.hub.connectors.mysql.binlog import HEADER, KIND_AT, Kind, Reader
from crdtsync.hub.connectors.mysql.gtids import Gtid
from crdtsync.hub.connectors.mysql.position import LastTransaction, Position
from crdtsync.hub.connectors.mysql.rows import NUMBER_BITS, version_at

BEGINNINGS = frozenset({Kind.GTID, Kind.GTID_TAGGED, Kind.MARIADB_GTID})
STANDALONE, PREPARED_XA = 1, 64  # flags of MariaDB
COMMIT_TIME_AT, HAS_ORIGINAL = HEADER + 42, 1 << 55  # in MySQL
UUID_FIELD, NUMBER_FIELD, TAG_FIELD, COMMIT_TIME_FIELD, ORIGINAL_TIME_FIELD = 1, 2, 3, 6, 7

_mariadb = struct.Struct("<IxI10xQIB").unpack_from
_mysql = struct.Struct("<20x16sQ").unpack_from


class Beginning(Struct, gc=False):
    gtid: Gtid
    id: str  # the GTID as the server spells it
    seconds: int  # since 1970, when the server that made it committed it
    time: float  # the same, as exactly as it is known
    is_open: bool  # otherwise a BEGIN follows, or a single statement
    is_xa: bool
    event: bytes

    def checksum(self, first_rows: bytes) -> int:
        return zlib.crc32(first_rows, zlib.crc32(self.event))


def beginning_of(event: bytes) -> Beginning:
    kind = event[KIND_AT]
    if kind == Kind.MARIADB_GTID:
        seconds, server, number, domain, flags = _mariadb(event)
        source = f"{domain}-{server}"
        # The log has whole seconds.  While the stream keeps up, the time of arrival tells the fraction.
        moment = min(max(time.time(), float(seconds)), seconds + 0.999)
        is_open, is_xa = not flags & STANDALONE, bool(flags & PREPARED_XA)
        return Beginning((source, number), f"{source}-{number}", seconds, moment, is_open, is_xa, event)
    gtid, microseconds = _untagged(event) if kind == Kind.GTID else _tagged(event)
    return Beginning(gtid, f"{gtid[0]}:{gtid[1]}", microseconds // 1_000_000, microseconds / 1e6, False, False, event)


@lru_cache(maxsize=64)
def _uuid(raw: bytes) -> str:
    return str(UUID(bytes=raw))


def _untagged(event: bytes) -> tuple[Gtid, int]:
    server, number = _mysql(event)
    microseconds = int.from_bytes(event[COMMIT_TIME_AT : COMMIT_TIME_AT + 7], "little")
    if microseconds & HAS_ORIGINAL:
        original = int.from_bytes(event[COMMIT_TIME_AT + 7 : COMMIT_TIME_AT + 14], "little")
        microseconds = original or microseconds - HAS_ORIGINAL
    return (_uuid(server), number), microseconds


def _tagged(event: bytes) -> tuple[Gtid, int]:
    """Three numbers about the format, and then fields in the order of their ids."""
    reader = Reader(event, HEADER)
    server, tag, numbers = b"", "", {}
    for _ in range(3):
        _varying(reader)
    while reader.has_more and (field := _varying(reader)) <= ORIGINAL_TIME_FIELD:
        if field == UUID_FIELD:
            server = bytes(_varying(reader) for _ in range(16))
        elif field == TAG_FIELD:
            tag = reader.take(_varying(reader)).decode()
        else:
            numbers[field] = _varying(reader)
    source = f"{_uuid(server)}:{tag}" if tag else _uuid(server)
    number = numbers[NUMBER_FIELD] >> 1  # the lowest bit is the sign
    return (source, number), numbers.get(ORIGINAL_TIME_FIELD) or numbers[COMMIT_TIME_FIELD]


def _varying(reader: Reader) -> int:
    """A number whose lowest bits that are set say how many bytes follow."""
    first = reader.number(1)
    more = (first ^ first + 1).bit_length() - 1
    return reader.number(8) if more == 8 else (first | reader.number(more) << 8) >> more + 1


class Tally:
    """The transactions that the stream has read in full."""

    def __init__(self, position: Position) -> None:
        self._position = position
        self.done = gtids.parse(position.gtids, is_mariadb=position.is_mariadb)
        self._before_last = gtids.parse(position.gtids, is_mariadb=position.is_mariadb)
        self.last: Beginning | None = None
        self._last_rows = b""

    def first_version(self, beginning: Beginning) -> int:
        """The transaction's changes count on from it.  MariaDB's numbers may go down if two servers share a domain."""
        return version_at(max(self.done.count_with(beginning.gtid) - 1, self.done.count), self._position.offset)

    def finish(self, beginning: Beginning, first_rows: bytes, last_version: int) -> None:
        """`first_rows` is the transaction's first event with rows, of any table."""
        if self.last is not None:
            self._before_last.add(self.last.gtid)
        self.done.add(beginning.gtid)
        self.last, self._last_rows = beginning, first_rows
        self._position.offset = (last_version >> NUMBER_BITS) + 1 - self.done.count

    def position(self) -> Position:
        position, last = self._position, self.last
        if last is not None:
            position.gtids = str(self.done)
            checksum = last.checksum(self._last_rows)
            position.last = LastTransaction(str(self._before_last), *last.gtid, last.seconds, checksum)
        return position
