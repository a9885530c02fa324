"""Packing rows into the two columns of a chunk, and unpacking them.

The `images` column holds a varint length and the encoded row for each row. Within a chunk, actors are positions in the
chunk's own actor table, so packing and remapping re-sort contexts and live dots.
"""

from __future__ import annotations

from crdtsync.kernels.pure.keys import Positions, append_key, cell_tail, check_key, next_key, position, with_tail
from crdtsync.kernels.pure.row_codec import CELL, LATEST, Image, decode, decode_context, decode_kind, encode
from crdtsync.kernels.pure.varint import varint_decode, varint_encode

PASSED_MAX = 32  # a scan for newer rows examines up to this many for each that it may return
Clock = dict[int, int]
Rows = list[tuple[bytes, bytes]]


def rows_pack(rows: Rows, positions: dict[int, int]) -> tuple[bytes, bytes]:
    """Return the (keys, images) columns, with actors mapped to positions. Raises ValueError if one has none."""
    keys, images, previous = bytearray(), bytearray(), b""
    for key, image in rows:
        moved_key, moved = _remap_row(key, image, positions)
        append_key(keys, previous, moved_key)
        images += varint_encode(len(moved)) + moved
        previous = moved_key
    return bytes(keys), bytes(images)


def rows_unpack(count: int, keys: bytes, images: bytes, actors: int) -> Rows:
    """Validate a chunk completely and return its rows, with actor positions unchanged. Raises ValueError."""
    if not isinstance(keys, bytes) or not isinstance(images, bytes):
        raise TypeError("column must be bytes")
    rows, key_at, image_at, key = [], 0, 0, b""
    for _ in range(count):
        key, key_at = next_key(keys, key_at, key)
        kind = check_key(key)
        start = image_at
        length, image_at = varint_decode(images, image_at)
        if length > len(images) - image_at:
            raise ValueError(f"image is cut off at offset {start}")
        image = images[image_at : image_at + length]
        image_at += length
        _check_row(key, kind, image, actors)
        rows.append((key, image))
    if key_at != len(keys):
        raise ValueError(f"trailing bytes at offset {key_at}")
    if image_at != len(images):
        raise ValueError(f"trailing bytes at offset {image_at}")
    return rows


def _check_row(key: bytes, kind: int, image: bytes, actors: int) -> None:
    parsed = decode(image)
    if parsed.kind != kind:
        raise ValueError(f"row kind {parsed.kind} does not fit the key's type")
    last = max(parsed.context)  # every actor of a body is in its context
    if last >= actors:
        raise ValueError(f"actor {last} is not in the table")
    if kind == CELL and cell_tail(key) != parsed.cell.owner:
        raise ValueError("row key and cell have different owners")


def rows_remap(rows: Rows, mapping: list[int]) -> Rows:
    """Map the actor positions in row keys and rows to local indexes."""
    return [_remap_row(key, image, mapping) for key, image in rows]


def _remap_row(key: bytes, image: bytes, positions: Positions) -> tuple[bytes, bytes]:
    parsed = decode(image)
    if parsed.kind == CELL:
        key = with_tail(key, position(positions, cell_tail(key)))
    return key, encode(_remap_image(parsed, positions))


def _remap_image(image: Image, positions: Positions) -> Image:
    context = {position(positions, actor): seq for actor, seq in image.context.items()}
    if len(context) != len(image.context):
        raise ValueError("two actors share a position")
    if image.kind == LATEST:
        return image._replace(
            context=context, latest=image.latest._replace(actor=position(positions, image.latest.actor))
        )
    if image.kind == CELL:
        return image._replace(context=context, cell=image.cell._replace(owner=position(positions, image.cell.owner)))
    live = {position(positions, actor): dot for actor, dot in image.live.items()}
    return image._replace(context=context, live=live)


def rows_actors(rows: Rows) -> set[int]:
    """Return every actor that the rows mention. A row's context lists all of its actors."""
    actors: set[int] = set()
    for _, image in rows:
        decode_kind(image)
        actors.update(decode_context(image)[0])
    return actors


def rows_beyond(rows: Rows, clock: Clock) -> int:
    """Return the index of the first row with an event that `clock` does not cover, or -1."""
    for number, (_, image) in enumerate(rows):
        decode_kind(image)
        if any(clock.get(actor, 0) < seq for actor, seq in decode_context(image)[0].items()):
            return number
    return -1


def rows_size(rows: Rows) -> int:
    """Return the bytes of all keys and encoded rows."""
    return sum(len(key) + len(image) for key, image in rows)


def rows_newer(rows: Rows, clock: Clock) -> Rows:
    """Return the rows with a maximal event (see `row_log_dots`) that `clock` does not cover."""
    found = []
    for key, image in rows:
        row = decode(image)
        dots = {row.latest.actor: row.latest.seq} if row.kind == LATEST else row.context
        if any(clock.get(actor, 0) < seq for actor, seq in dots.items()):
            found.append((key, image))
    return found
