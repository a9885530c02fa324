"""Local operations: each returns the new encoded row after the event (actor, seq).

An event follows everything that its row has seen, so `seq` must exceed the actor's entry in the row's context, or
ValueError is raised. `image`, the previous row, is fully validated.
"""

from __future__ import annotations

from crdtsync.kernels.pure.row_codec import (
    ACTOR_MAX,
    CELL,
    COUNT_MAX,
    LATEST,
    PRESENCE,
    VALUES,
    Cell,
    Image,
    Latest,
    decode,
    encode,
)
from crdtsync.kernels.pure.varint import u64


def _before(image: bytes | None, kind: int, actor: int, seq: int) -> tuple[Image, dict[int, int]]:
    """Return the decoded row (an empty one for None) and its context after the event."""
    if u64(actor) > ACTOR_MAX:
        raise OverflowError("actor does not fit in 32 bits")
    u64(seq)
    parsed = Image(kind, {}) if image is None else decode(image)
    if parsed.kind != kind:
        raise ValueError(f"row kind is {parsed.kind}, not {kind}")
    if seq <= parsed.context.get(actor, 0):
        raise ValueError(f"event {seq} is not after the row's context")
    return parsed, {**parsed.context, actor: seq}


def _payload(payload: bytes | None) -> bytes | None:
    if payload is not None and not isinstance(payload, bytes):
        raise TypeError("payload must be bytes or None")
    return payload


def presence_add(image: bytes | None, actor: int, seq: int) -> bytes:
    """Add the element. The new dot replaces all observed live dots."""
    _, context = _before(image, PRESENCE, actor, seq)
    return encode(Image(PRESENCE, context, {actor: (seq, b"")}))


def presence_remove(image: bytes, actor: int, seq: int) -> bytes:
    """Remove the element. The removal needs its own dot, or peers would filter it out as already seen."""
    if image is None:
        raise TypeError("image must be bytes")
    _, context = _before(image, PRESENCE, actor, seq)
    return encode(Image(PRESENCE, context))


def values_set(image: bytes | None, actor: int, seq: int, payload: bytes | None) -> bytes:
    """Replace all observed values with one, or with none if `payload` is None."""
    _payload(payload)
    _, context = _before(image, VALUES, actor, seq)
    return encode(Image(VALUES, context, {} if payload is None else {actor: (seq, payload)}))


def latest_set(image: bytes | None, actor: int, seq: int, stamp: int, payload: bytes | None, expiry: int = 0) -> bytes:
    """Write a register at `stamp`, which the caller must make new. Payload None deletes; `expiry` 0 means never."""
    _payload(payload)
    u64(stamp)
    if u64(expiry) and payload is None:
        raise ValueError("a deleted register does not expire")
    _, context = _before(image, LATEST, actor, seq)
    return encode(Image(LATEST, context, latest=Latest(stamp, actor, seq, payload, expiry)))


def cell_add(image: bytes | None, actor: int, seq: int, p: int, n: int) -> bytes:
    """Add `p` increments and `n` decrements to the owner's cell. Raises OverflowError above 2^63 - 1."""
    u64(p), u64(n)
    parsed, context = _before(image, CELL, actor, seq)
    cell = Cell(actor, seq, seq, 0, 0, 0, 0, 0) if image is None else parsed.cell
    if cell.owner != actor:
        raise ValueError("a cell is written by its owner only")
    if cell.p + p > COUNT_MAX or cell.n + n > COUNT_MAX:
        raise OverflowError("counter cell would pass 2^63 - 1")
    return encode(Image(CELL, context, cell=cell._replace(seq=seq, p=cell.p + p, n=cell.n + n)))


def cell_at(image: bytes, actor: int, seq: int, p: int, n: int) -> bytes:
    """Set the totals of the owner's cell to `p` and `n`, after steps of which the last was (actor, seq)."""
    if image is None:
        raise TypeError("image must be bytes")
    u64(p), u64(n)
    parsed, context = _before(image, CELL, actor, seq)
    cell = parsed.cell
    if cell.owner != actor:
        raise ValueError("a cell is written by its owner only")
    if not (cell.p <= p <= COUNT_MAX and cell.n <= n <= COUNT_MAX):
        raise ValueError("a cell only grows, up to 2^63 - 1")
    return encode(Image(CELL, context, cell=cell._replace(seq=seq, p=p, n=n)))


def cell_carry(image: bytes, actor: int, seq: int, up: int, down: int) -> bytes:
    """Add `up` - `down` to the value of another actor's live cell. Raises OverflowError if the base has no room.

    The amounts go into the base, so the owner's later events keep them, and a reset that has seen `cell.seq` drops
    them. Folding is rare, so the compiled kernels use this function too.
    """
    u64(up), u64(down)
    parsed, context = _before(image, CELL, actor, seq)
    cell = parsed.cell
    if cell.owner == actor or cell.base_seq >= cell.seq:
        raise ValueError("only another actor's live cell takes a carry")
    cell = cell._replace(base_p=cell.base_p + down, base_n=cell.base_n + up)
    if max(cell.base_p, cell.base_n) > COUNT_MAX:
        raise OverflowError("counter cell would pass 2^63 - 1")
    return encode(Image(CELL, context, cell=cell))


def cell_reset(image: bytes, actor: int, seq: int) -> bytes:
    """Set the cell's base to what `actor` has observed, so that concurrent increments survive."""
    if image is None:
        raise TypeError("image must be bytes")
    parsed, context = _before(image, CELL, actor, seq)
    cell = parsed.cell
    if cell.owner == actor:
        cell = cell._replace(seq=seq)
    return encode(Image(CELL, context, cell=cell._replace(base_seq=cell.seq, base_p=cell.p, base_n=cell.n)))
