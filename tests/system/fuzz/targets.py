"""The fuzz targets, each with its decoder, its seed inputs and its allowed errors.

A target takes bytes and suppresses the allowed errors, so any exception is a failure.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import pairwise
from typing import NamedTuple

import msgspec

from crdtsync.clocks.tokens import read_token
from crdtsync.config import Config, make_config
from crdtsync.errors import BadFrame, BadTransfer, ConfigError, InvalidToken, StoreDamaged, UnsupportedFormat
from crdtsync.kernels import keys_unpack
from crdtsync.rows import keys, values
from crdtsync.rows.packed import PackedRows
from crdtsync.storage.sync.rescue_file import decode_rescue
from crdtsync.storage.sync.validate import check_part
from crdtsync.storage.table.encoding import decode_log, decode_meta, decode_row, rowkey_of
from crdtsync.storage.wal.disk import MemoryDisk
from crdtsync.storage.wal.framing import Position, decode_header, decode_record, segment_name, synced_after
from crdtsync.storage.wal.replay import replay
from crdtsync.transport.wire import decode_all
from tests.kernels.encodings import raw
from tests.kernels.properties import check_columns, check_joins, check_operations, check_row, or_refusal

from . import outside, seeds, serving

SETTINGS = Config()


class Target(NamedTuple):
    """A fuzz target and its seed inputs."""

    run: Callable[[bytes], None]
    seeds: Callable[[], list[bytes]]
    share: float = 1.0  # fraction of a campaign's input count; slow targets get less


def image(data: bytes) -> None:
    """Run every reader and operation on an encoded row."""
    check_row(data, {0: 5, 1: 2**63})
    check_operations(data)


def join(data: bytes) -> None:
    """Join two encoded rows. The input starts with the length of the first."""
    size = int.from_bytes(data[:2], "big")
    first, second = data[2 : 2 + size], data[2 + size :]
    for clock in ({}, {0: 9, 1: 9, 2: 9}):
        check_joins(first, second, clock)


def _pairs() -> list[bytes]:
    images = seeds.images()
    return [len(first).to_bytes(2, "big") + first + second for first, second in pairwise(images)]


def columns(data: bytes) -> None:
    """Unpack a chunk's columns, then run every step that precedes the join of its rows."""
    part = _part(data)
    for _, row in check_columns(part.count, part.keys, part.images, len(part.actors)) or ():
        check_row(row, {0: 3, 1: 9})
    try:
        check_part(part, SETTINGS)
    except BadTransfer:
        pass


def _part(data: bytes) -> PackedRows:
    """Build a chunk from any bytes: actor count (1 byte), row count (2), size of the keys (2), keys, encoded rows."""
    actors, count, size = data[:1], int.from_bytes(data[1:3], "big"), int.from_bytes(data[3:5], "big")
    table = tuple(range(100, 100 + int.from_bytes(actors, "big")))
    return PackedRows(table, count, data[5 : 5 + size], data[5 + size :])


def _parts() -> list[bytes]:
    small = [part for part in seeds.harvest().parts if len(part.keys) < 2**16 and part.count < 2**16]
    return [
        bytes([len(part.actors)]) + part.count.to_bytes(2, "big") + len(part.keys).to_bytes(2, "big")
        + part.keys + part.images
        for part in small
    ]  # fmt: skip


def frame(data: bytes) -> None:
    """Decode a replication frame."""
    try:
        decode_all(data)
    except BadFrame:
        pass


def journal(data: bytes) -> None:
    """Read one WAL segment, header and records, as recovery does."""
    header = decode_header(data)
    decode_record(data, 80, 1, 0)
    synced_after(data, 80, 1)
    disk = MemoryDisk()
    disk.write(segment_name(header.segment if header else 2), data)
    start = Position(header.segment, 80, header.first, header.seed) if header else Position(2, 80, 1, 0)
    try:
        replay(disk, header.store if header else 1, start, lambda payload: None)
    except UnsupportedFormat:
        pass


def table(data: bytes) -> None:
    """Decode a key and value from the row table as a row, a log entry and a metadata record."""
    size = int.from_bytes(data[:2], "big")
    key, value = data[2 : 2 + size], data[2 + size :]
    if len(key) < 5:
        return
    if decode_row(key, value) is None and len(key) <= 511:
        rowkey_of(key, value)
    decode_log(key, value)
    try:
        decode_meta(key, value, "it")
    except StoreDamaged:
        pass


def value(data: bytes) -> None:
    """Check that a stored value is either rejected or re-encodes to the same bytes."""
    try:
        found = values.decode(data)
    except ValueError:
        return
    assert values.encode(found) == data


def token(data: bytes) -> None:
    """Parse a token."""
    try:
        read_token(data.decode("latin-1"), (5, "node-a"))
    except InvalidToken:
        pass


def rowkey(data: bytes) -> None:
    """Check that any row key that the kernels accept can be parsed."""
    if or_refusal(keys_unpack, 1, raw(0, len(data), data), 8) is not None:
        parsed = keys.parse(data)
        assert data.startswith(parsed.prefix) and keys.object_prefix(data) == parsed.prefix


def rescue(data: bytes) -> None:
    """Decode a rescue file, as given and with a valid checksum."""
    for content in (data, seeds.sealed(data[12:])):
        try:
            for part in decode_rescue(content).parts:
                check_part(part, SETTINGS)
        except (StoreDamaged, BadTransfer):
            pass


def config(data: bytes) -> None:
    """Build a configuration from a TOML file."""
    try:
        plain = msgspec.toml.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return
    try:
        make_config(plain)
    except ConfigError:
        pass


def _settings() -> list[bytes]:
    return [
        b'listen = "127.0.0.1:0"\njoin = ["127.0.0.1:7401"]\nflush_interval = 0.01\n[cluster]\nkey_bytes_max = 200\n',
        b'durability = "each"\nname = "a"\njournal_mapped = true\nsegment_bytes = 16777216\n',
    ]


TARGETS: dict[str, Target] = {
    "image": Target(image, seeds.images),
    "join": Target(join, _pairs),
    "columns": Target(columns, _parts),
    "frame": Target(frame, lambda: seeds.harvest().frames),
    "journal": Target(journal, lambda: seeds.harvest().segments),
    "table": Target(table, seeds.stored_rows),
    "value": Target(value, seeds.payloads),
    "token": Target(token, seeds.tokens),
    "rowkey": Target(rowkey, seeds.row_keys),
    "rescue": Target(rescue, seeds.rescues),
    "config": Target(config, _settings),
    "request": Target(serving.request, serving.requests, 0.2),
    **{name: Target(run, made, share) for name, (run, made, share) in outside.OUTSIDE.items()},
}
