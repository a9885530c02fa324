"""Rescue files: what a replica held that the cluster did not, kept when the replica started over."""

from __future__ import annotations

import zlib
from typing import NamedTuple

import msgspec

from crdtsync.clocks.vector import Clock
from crdtsync.config import Config
from crdtsync.errors import StoreDamaged
from crdtsync.kernels import VALUES, row_join, row_kind, row_live_dots, rows_pack
from crdtsync.rows.packed import NO_ROWS, PackedRows, Row
from crdtsync.storage.sync.validate import Staged, check_part
from crdtsync.storage.table.encoding import flat, pack, unflat

MAGIC = b"CRDTRSC1"
MARK = b"\x01rescue\x01"  # what the keys of marks begin with: nothing ever lives under them


class Rescue(NamedTuple):
    """Content of a rescue file."""

    bucket: str
    node: str
    covered: Clock  # {actor id: seq}: what the member held whose state was taken
    parts: list[PackedRows]


def rescue_name(start: int, bucket: int) -> str:
    """File name: ordered by start."""
    return f"rescue-{start:016x}-{bucket:08x}"


def mark_of(file: str, part: PackedRows) -> str:
    """Key of the mark that a replay leaves with a part of a file: a register, deleted as soon as it is written."""
    return f"{MARK.decode()}{file}:{zlib.crc32(part.keys + part.images):08x}"


def is_mark(rowkey: bytes, files: list[str]) -> bool:
    """Whether a row is the mark of a part of one of these files."""
    return any(rowkey.startswith(MARK + f"{file}:".encode()) for file in files)


def encode_rescue(bucket: str, node: str, covered: Clock, parts: list[PackedRows]) -> bytes:
    """The bytes of a rescue file."""
    columns = [[list(part.actors), part.count, part.keys, part.images] for part in parts]
    body = pack([bucket, node, flat(covered), columns])
    return MAGIC + zlib.crc32(body).to_bytes(4, "little") + body


def decode_rescue(data: bytes) -> Rescue:
    """The content back; its rows are to be checked like those of a stranger.  Raises StoreDamaged."""
    body = data[12:]
    if data[:8] != MAGIC or data[8:12] != zlib.crc32(body).to_bytes(4, "little"):
        raise StoreDamaged("A rescue file fails its checksum.")
    try:
        bucket, node, covered, columns = _content(body)
        return Rescue(bucket, node, unflat(covered), [PackedRows(*part) for part in columns])
    except (msgspec.DecodeError, ValueError) as error:
        raise StoreDamaged(f"A rescue file cannot be read: {error}.") from error


_Columns = tuple[tuple[int, ...], int, bytes, bytes]
_content = msgspec.msgpack.Decoder(tuple[str, str, list[int], list[_Columns]]).decode


def one_value_each(content: Rescue, config: Config) -> Rescue:
    """The same with one rescued value in each row of an MV register; further ones follow in parts of their own.

    A part is replayed as one batch, a batch has one actor, and an actor has one value in a register.  Parts without
    such rows stay byte for byte.  Raises BadTransfer.
    """
    done: list[PackedRows] = []
    parts = content.parts
    while parts:
        split = [_split(check_part(part, config), content.covered) for part in parts]
        done += [first for first, _ in split]
        parts = [others for _, others in split if others.count]
    return content._replace(parts=done)


def _split(staged: Staged, covered: Clock) -> tuple[PackedRows, PackedRows]:
    """A part with the first rescued value of each register, and one with the others."""
    known = {at: covered.get(actor, 0) for at, actor in enumerate(staged.actors)}
    firsts: list[Row] = []
    others: list[Row] = []
    for key, image in staged.rows:
        dots = _rescued(image, known)
        if len(dots) > 1:
            others.append((key, _beyond(image, {**known, **dict(dots[:1])})))
            image = _beyond(image, {**known, **dict(dots[1:])})
        firsts.append((key, image))
    if not others:
        return staged.part, NO_ROWS
    return _packed(staged.actors, firsts), _packed(staged.actors, others)


def _rescued(image: bytes, known: Clock) -> list[tuple[int, int]]:
    """Dots of an MV register's values that the cluster did not have."""
    return [dot for dot in row_live_dots(image) if dot[1] > known[dot[0]]] if row_kind(image) == VALUES else []


def _beyond(image: bytes, clock: Clock) -> bytes:
    """A register's row with those of its values that `clock` does not cover; there is one."""
    left = row_join(None, image, clock, [])
    assert left is not None
    return left


def _packed(actors: tuple[int, ...], rows: list[Row]) -> PackedRows:
    """Rows whose actors are positions in `actors`."""
    return PackedRows(actors, len(rows), *rows_pack(rows, {at: at for at in range(len(actors))}))
