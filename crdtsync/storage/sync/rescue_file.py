"""Rescue files: the rows that a replica had and the cluster lacked, saved before a full resync discards them."""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Sequence
from typing import NamedTuple

import msgspec

from crdtsync.clocks.vector import Clock
from crdtsync.config import Config
from crdtsync.errors import StoreDamaged
from crdtsync.kernels import VALUES, row_join, row_kind, row_live_dots, rows_pack
from crdtsync.rows.packed import NO_ROWS, PackedRows, Row
from crdtsync.storage.sync.validate import ValidatedChunk, check_part
from crdtsync.storage.table.encoding import flat, pack, unflat

MAGIC = b"CRDTRSC1"
FILE = "rescue-"
MARK = b"\x01rescue\x01"  # key prefix of replay marks; no live row ever has it


class Rescue(NamedTuple):
    """The content of a rescue file."""

    bucket: str
    node: str
    covered: Clock  # {actor id: seq} of the member whose state replaced the bucket
    parts: list[PackedRows]
    # That member's versions of the rescued cells, which the cluster may collect later, and their owners' last events.
    cells: Sequence[PackedRows] = ()
    cells_clock: Clock | None = None
    # The version vector of the replica that had the rows, if they are its complete delta for `covered`. They can then
    # be merged under their own dots.
    clock: Clock | None = None
    forked: int = 0  # an actor under which a clone has written too, beyond `covered`


def rescue_name(start: int, bucket: int) -> str:
    """Return the name of a rescue file. Names sort by incarnation."""
    return f"{FILE}{start:016x}-{bucket:08x}"


def rescue_names(files: Iterable[str]) -> list[str]:
    """Return the complete rescue files among the names of files, oldest first."""
    return sorted(name for name in files if name.startswith(FILE) and "." not in name)


def mark_of(file: str, part: PackedRows) -> str:
    """Return the key that marks a chunk as replayed. The replay writes a register there and deletes it at once."""
    return f"{MARK.decode()}{file}:{zlib.crc32(part.keys + part.images):08x}"


def encode_rescue(
    bucket: str,
    node: str,
    covered: Clock,
    parts: list[PackedRows],
    cells: Sequence[PackedRows] = (),
    cells_clock: Clock | None = None,
    clock: Clock | None = None,
    forked: int = 0,
) -> bytes:
    """Encode a rescue file from the fields of `Rescue`."""
    more = [_columns(cells), flat(cells_clock or {})] if cells or clock or forked else []
    more += [flat(clock or {}), forked] if clock or forked else []
    body = pack([bucket, node, flat(covered), _columns(parts), *more])
    return MAGIC + zlib.crc32(body).to_bytes(4, "little") + body


def _columns(parts: Iterable[PackedRows]) -> list[_Columns]:
    return [(part.actors, part.count, part.keys, part.images) for part in parts]


def decode_rescue(data: bytes) -> Rescue:
    """Decode a rescue file. The caller must validate its rows as untrusted input. Raises StoreDamaged."""
    body = data[12:]
    if data[:8] != MAGIC or data[8:12] != zlib.crc32(body).to_bytes(4, "little"):
        raise StoreDamaged("A rescue file fails its checksum.")
    try:
        bucket, node, covered, columns, cells, cells_clock, clock, forked = _content(body)
        parts, theirs = ([PackedRows(*part) for part in some] for some in (columns, cells))
        return Rescue(bucket, node, unflat(covered), parts, theirs, unflat([*cells_clock]), unflat([*clock]), forked)
    except (msgspec.DecodeError, ValueError) as error:
        raise StoreDamaged(f"A rescue file cannot be read: {error}.") from error


_Columns = tuple[tuple[int, ...], int, bytes, bytes]


class _Content(NamedTuple):
    bucket: str
    node: str
    covered: list[int]
    parts: list[_Columns]
    cells: Sequence[_Columns] = ()
    cells_clock: Sequence[int] = ()
    clock: Sequence[int] = ()
    forked: int = 0


_content = msgspec.msgpack.Decoder(_Content).decode


def one_value_each(content: Rescue, config: Config) -> Rescue:
    """Split the chunks so that each MV register row has one rescued value. Further values go to extra chunks.

    A chunk is replayed as one batch, a batch has one actor, and an actor can have only one value in a register. Chunks
    that need no splitting stay byte for byte the same. Raises BadTransfer.
    """
    done: list[PackedRows] = []
    parts = content.parts
    while parts:
        split = [_split(check_part(part, config), content.covered) for part in parts]
        done += [first for first, _ in split]
        parts = [others for _, others in split if others.count]
    return content._replace(parts=done)


def _split(staged: ValidatedChunk, covered: Clock) -> tuple[PackedRows, PackedRows]:
    """Split a chunk into one with the first rescued value of each register and one with the remaining values."""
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
    """Return the dots of an MV register's values that the cluster did not have."""
    return [dot for dot in row_live_dots(image) if dot[1] > known[dot[0]]] if row_kind(image) == VALUES else []


def _beyond(image: bytes, clock: Clock) -> bytes:
    """Return a register row with only the values that `clock` does not cover. There must be at least one."""
    left = row_join(None, image, clock, [])
    assert left is not None
    return left


def _packed(actors: tuple[int, ...], rows: list[Row]) -> PackedRows:
    """Pack rows whose actor indexes are positions in `actors`."""
    return PackedRows(actors, len(rows), *rows_pack(rows, {at: at for at in range(len(actors))}))
