"""A replica's connection: asks for the binary log after a set of GTIDs, and cuts it into events."""

from __future__ import annotations

import io
import secrets
import socket
import ssl
import struct
import time
import zlib
from collections.abc import Iterator
from contextlib import suppress
from enum import IntEnum

import zstandard

from crdtsync.hub._native import mysql_log_events
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.mysql.database import Database, text_literal
from crdtsync.hub.connectors.mysql.gtids import GtidSet, Intervals
from crdtsync.hub.connectors.sql.borrower import silence_seconds
from crdtsync.support.portable.sockets import is_readable

HEADER = 19  # bytes of an event: its time, kind, server, size, end in the file and flags
KIND_AT, SIZE_AT, FLAGS_AT = 4, 9, 17
PACKET_MAX = 0xFFFFFF  # a packet of this size is continued in the next
RECEIVE_BYTES = 1 << 18
HEARTBEAT_SECONDS = 2.0  # at most.  The server notices a reader that has left only when it sends one
UNREAD_SECONDS = 3600  # for which the hub may leave the log unread.  The session holds no lock
COM_BINLOG_DUMP, COM_BINLOG_DUMP_GTID = 0x12, 0x1E
STOP_AT_END, THROUGH_GTID = 1, 4  # their flags
CANNOT_SEND_LOG = 1236  # an error number
PAYLOAD_COMPRESSION, ZSTD = 2, 0
# The kinds of event that the server makes up or alters as it sends them: a rotation, a description and heartbeats.
UNCHECKED = (4, 15, 27, 41)
DAMAGED = (
    "An event from MySQL's binary log does not match its checksum. The hub reads it again. If this lasts, the server's "
    "file is damaged: run FLUSH BINARY LOGS, and PURGE BINARY LOGS TO the newest file. "
    "The hub then verifies the tables."
)

_uint32 = struct.Struct("<I").unpack_from


class Kind(IntEnum):
    """These are the type codes of the log's events."""

    QUERY = 2
    FORMAT_DESCRIPTION = 15
    XID = 16
    EXECUTE_LOAD_QUERY = 18
    TABLE_MAP = 19
    INCIDENT = 26
    GTID = 33
    XA_PREPARE = 38
    TRANSACTION_PAYLOAD = 40
    GTID_TAGGED = 42
    MARIADB_GTID = 162
    QUERY_COMPRESSED = 165


class NotInLog(Unavailable):
    """The server cannot send its log from the requested position."""


class EndOfLog(Unavailable):
    """The server has sent all that it will."""


class Reader:
    """Takes fields from the front of some bytes."""

    def __init__(self, data: bytes, at: int = 0) -> None:
        self._data, self.at = data, at

    @property
    def has_more(self) -> bool:
        return self.at < len(self._data)

    def take(self, size: int) -> bytes:
        self.at += size
        return self._data[self.at - size : self.at]

    def number(self, size: int) -> int:
        return int.from_bytes(self.take(size), "little")

    def packed(self) -> int:
        """A number whose first byte may say how many follow."""
        first = self.number(1)
        return first if first < 252 else self.number({252: 2, 253: 3}.get(first, 8))

    def counted(self) -> bytes:
        return self.take(self.packed())


def inflated(raw: bytes) -> bytes:
    """The part of an event that MariaDB has compressed.  Its first byte tells the bytes of the full size."""
    return zlib.decompress(raw[1 + (raw[0] & 7) :])


class BinaryLog:
    """It has a connection of its own.  Unless it `follows` the log, the server stops at the present end."""

    def __init__(self, db: Database, after: GtidSet, *, follows: bool = True) -> None:
        self._db, self._timeout = db, silence_seconds(db.settings.timeout)
        self._session = db.open_for_log(is_stream=follows)
        self._chunks: list[bytes] = []  # received, and not yet cut into events
        self._missing = 0  # bytes, before the next packet is complete
        self._heard = time.monotonic()
        try:
            self._socket = self._request(after, 0 if follows else STOP_AT_END)
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        self._db.close_apart(self._session)

    def _request(self, after: GtidSet, flags: int) -> socket.socket:
        replica = 1 << 31 | secrets.randbits(31)  # the server drops an earlier connection with the same id
        variables = {"master_binlog_checksum": "@@global.binlog_checksum"}
        variables["master_heartbeat_period"] = str(int(min(HEARTBEAT_SECONDS, self._timeout / 4) * 1e9))
        if isinstance(after, Intervals):
            variables |= {name.replace("master", "source"): value for name, value in variables.items()}
            gtids = after.encode()
            request = struct.pack("<BHIIQI", COM_BINLOG_DUMP_GTID, flags | THROUGH_GTID, replica, 0, 4, len(gtids))
            request += gtids
        else:
            variables |= {"mariadb_slave_capability": "4", "slave_connect_state": text_literal(str(after))}
            request = struct.pack("<BIHI", COM_BINLOG_DUMP, 4, flags, replica)
        assignments = ", ".join(f"@{name} = {value}" for name, value in variables.items())
        self._session.connection.query(f"SET net_write_timeout = {UNREAD_SECONDS}, {assignments}")
        channel: socket.socket = self._session.connection._sock  # the library cannot read without blocking
        channel.sendall(struct.pack("<I", len(request)) + request)
        return channel

    def receive(self, seconds: float) -> bool:
        """Wait so long at most for more of the log.  Returns whether any came."""
        is_decrypted = isinstance(self._socket, ssl.SSLSocket) and self._socket.pending()
        if not (is_decrypted or is_readable(self._socket.fileno(), seconds)):
            if time.monotonic() - self._heard > self._timeout:
                raise Unavailable(f"MySQL has sent neither its log nor a heartbeat for {self._timeout:g} s.")
            return False
        if not (chunk := self._socket.recv(RECEIVE_BYTES)):
            raise Unavailable("MySQL has closed the connection on which it sent its log.")
        self._chunks.append(chunk)
        self._missing -= len(chunk)
        self._heard = time.monotonic()
        return True

    def events(self) -> Iterator[bytes | None]:
        """Events without their checksums, and None whenever `receive` has to bring more.  It never ends."""
        parts: list[bytes] = []  # of an event that takes several packets
        payload, description = int(Kind.TRANSACTION_PAYLOAD), int(Kind.FORMAT_DESCRIPTION)
        without_checksum = slice(1, None)  # the description at the start of each file says whether events have one
        while True:
            yield None
            if self._missing > 0:
                continue
            data, at = b"".join(self._chunks), 0
            while True:
                if not parts:
                    ordinary, at = mysql_log_events(data, at, zlib.crc32 if without_checksum.stop else None)
                    yield from ordinary
                if (end := at + 4) > len(data):
                    break
                size = _uint32(data, at)[0] & PACKET_MAX
                if (end := at + 4 + size) > len(data):
                    break
                packet, at = data[at + 4 : end], end
                if size == PACKET_MAX or parts:
                    parts.append(packet)
                    if size == PACKET_MAX:
                        continue
                    packet, parts = b"".join(parts), []
                if packet[0]:
                    raise _failure(packet)
                if (kind := packet[1 + KIND_AT]) == description:
                    without_checksum = slice(1, -4 if packet[-5] else None)
                event = packet[without_checksum]
                if without_checksum.stop and zlib.crc32(event) != _uint32(packet, -4)[0] and kind not in UNCHECKED:
                    raise Unavailable(DAMAGED)
                if kind == payload:
                    yield from _unpacked(event)
                else:
                    yield event
            self._chunks, self._missing = [data[at:]], end - len(data)

    def to_the_end(self) -> Iterator[bytes]:
        """The events of a log that it does not follow."""
        with suppress(EndOfLog):
            for event in self.events():
                if event is None:
                    self.receive(HEARTBEAT_SECONDS)
                else:
                    yield event


def _failure(packet: bytes) -> Unavailable:
    if packet[0] != 0xFF:
        return EndOfLog("MySQL has stopped sending its log, as it does when it shuts down.")
    text = packet[9 if packet[3:4] == b"#" else 3 :].decode(errors="replace").rstrip(".")
    if int.from_bytes(packet[1:3], "little") == CANNOT_SEND_LOG:
        return NotInLog(f"MySQL cannot send its log: {text}.")
    return Unavailable(f"MySQL does not send its log: {text}. `crdtsync hub check` shows what to change.")


def _unpacked(payload: bytes) -> Iterator[bytes]:
    """The events of a transaction that MySQL has compressed, one at a time."""
    reader, fields = Reader(payload, HEADER), {}
    while kind := reader.packed():
        fields[kind] = Reader(reader.counted()).packed()
    body = payload[reader.at :]
    is_compressed = fields.get(PAYLOAD_COMPRESSION) == ZSTD
    source = zstandard.ZstdDecompressor().stream_reader(body) if is_compressed else io.BytesIO(body)
    with io.BufferedReader(source) as stream:
        while header := stream.read(HEADER):
            yield header + stream.read(_uint32(header, SIZE_AT)[0] - HEADER)
