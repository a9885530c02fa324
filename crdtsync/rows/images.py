"""Encoded rows as named tuples, for the rare changes that no kernel makes, such as those after a restore or a fold.

"Encoded rows" in docs/reference/store-format.md specifies the format. The kernels validate it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from crdtsync.kernels import (
    CELL,
    LATEST,
    VALUES,
    row_cell,
    row_context,
    row_kind,
    row_latest,
    row_live_dots,
    varint_decode,
    varint_encode,
)

COUNT_MAX = 2**63 - 1
DELETED, EXPIRES = 1, 2


class Latest(NamedTuple):
    """The body of a register: the winning write. `payload` is None if deleted; `expiry` is 0 for never."""

    stamp: int
    actor: int
    seq: int
    payload: bytes | None
    expiry: int


class Cell(NamedTuple):
    """The body of a counter cell: the owner's counts (start, seq, p, n) and what a reset has observed (base_*).

    The base also holds the *carry*: the amounts of retired actors' cells that were folded into this one.
    """

    owner: int
    start: int
    seq: int
    p: int
    n: int
    base_seq: int
    base_p: int
    base_n: int


NO_LATEST = Latest(0, 0, 0, None, 0)
NO_CELL = Cell(0, 0, 0, 0, 0, 0, 0, 0)


class Image(NamedTuple):
    """A decoded row. Only the body that matches its kind is meaningful."""

    kind: int
    context: Mapping[int, int]
    live: Mapping[int, tuple[int, bytes]] = {}  # PRESENCE, VALUES: actor -> (seq, payload); presence payloads are empty
    latest: Latest = NO_LATEST
    cell: Cell = NO_CELL


def decode(image: bytes) -> Image:
    """Decode and validate a row. Raises ValueError with the problem and its offset."""
    kind, context = row_kind(image), dict(row_context(image))
    if kind == LATEST:
        return Image(kind, context, latest=Latest(*row_latest(image)))
    if kind == CELL:
        return Image(kind, context, cell=Cell(*row_cell(image)))
    dots = row_live_dots(image)
    payloads = payloads_by_dot(image) if kind == VALUES else [b""] * len(dots)
    return Image(kind, context, {actor: (seq, payload) for (actor, seq), payload in zip(dots, payloads, strict=True)})


def payloads_by_dot(image: bytes) -> list[bytes]:
    """Return the payloads of a valid VALUES row in the order of its live dots. `row_payloads` sorts them instead."""
    entries, offset = varint_decode(image, 1)
    for _ in range(2 * entries):
        _, offset = varint_decode(image, offset)
    count, offset = varint_decode(image, offset)
    payloads = []
    for _ in range(count):
        _, offset = varint_decode(image, offset)
        _, offset = varint_decode(image, offset)
        size, offset = varint_decode(image, offset)
        payloads.append(image[offset : offset + size])
        offset += size
    return payloads


def encode(image: Image) -> bytes:
    """Return the canonical encoding of a row."""
    out = bytearray((image.kind,))
    out += varint_encode(len(image.context))
    for actor, seq in sorted(image.context.items()):
        out += varint_encode(actor) + varint_encode(seq)
    if image.kind == LATEST:
        _encode_latest(out, image.latest)
    elif image.kind == CELL:
        for number in image.cell:
            out += varint_encode(number)
    else:
        _encode_live(out, image.live, image.kind == VALUES)
    return bytes(out)


def _encode_live(out: bytearray, live: Mapping[int, tuple[int, bytes]], payloads: bool) -> None:
    out += varint_encode(len(live))
    for actor, (seq, payload) in sorted(live.items()):
        out += varint_encode(actor) + varint_encode(seq)
        if payloads:
            out += varint_encode(len(payload)) + payload


def _encode_latest(out: bytearray, latest: Latest) -> None:
    stamp, actor, seq, payload, expiry = latest
    out += varint_encode(actor) + varint_encode(seq) + varint_encode(stamp)
    out.append(DELETED if payload is None else EXPIRES if expiry else 0)
    if expiry:
        out += varint_encode(expiry)
    payload = payload or b""
    out += varint_encode(len(payload)) + payload


def cell_carry(image: bytes, actor: int, seq: int, up: int, down: int) -> bytes:
    """Add `up` - `down` to the value of another actor's live cell. Raises OverflowError if the base has no room.

    The amounts go into the base, so the owner's later events keep them, and a reset that has seen `cell.seq` drops
    them.
    """
    cell, context = Cell(*row_cell(image)), dict(row_context(image))
    if seq <= context.get(actor, 0):
        raise ValueError(f"event {seq} is not after the row's context")
    if cell.owner == actor or cell.base_seq >= cell.seq:
        raise ValueError("only another actor's live cell takes a carry")
    cell = cell._replace(base_p=cell.base_p + down, base_n=cell.base_n + up)
    if min(up, down) < 0 or max(cell.base_p, cell.base_n) > COUNT_MAX:
        raise OverflowError("counter cell would pass 2^63 - 1")
    return encode(Image(CELL, context | {actor: seq}, cell=cell))
