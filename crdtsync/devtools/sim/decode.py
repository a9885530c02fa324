"""Decoding of rows into meanings and events for the checkers, with actor ids in place of local indexes."""

from __future__ import annotations

from collections.abc import Callable

from crdtsync import kernels
from crdtsync.devtools.sim.history import Meaning, RowEvent
from crdtsync.devtools.sim.world import Violation
from crdtsync.kernels import CELL, LATEST, PRESENCE
from crdtsync.rows.images import payloads_by_dot

Ids = Callable[[int], int]  # local actor index -> id


def actor_bytes(actor: int) -> bytes:
    """Return the eight bytes that identify an actor in a counter cell's name. Private actors have negative ids."""
    return actor.to_bytes(8, "big", signed=actor < 0)


def row_name(key: bytes, image: bytes, ids: Ids) -> bytes:
    """Return a row key that is the same on all replicas: a cell's local actor index is replaced by the actor id."""
    if kernels.row_kind(image) != CELL:
        return key
    return key[:-4] + actor_bytes(ids(int.from_bytes(key[-4:], "big")))


def row_meaning(image: bytes, ids: Ids) -> Meaning:
    """Return the meaning of an encoded row, in the form of `history.meaning_of`."""
    kind = kernels.row_kind(image)
    if kind == LATEST:
        stamp, actor, seq, payload, expiry = kernels.row_latest(image)
        return None if payload is None else (stamp, ids(actor), seq, payload, expiry)
    if kind == CELL:
        return kernels.row_cell_value(image) or None
    dots = [(ids(actor), seq) for actor, seq in kernels.row_live_dots(image)]
    if kind == PRESENCE:
        return set(dots) or None
    return {(*dot, payload) for dot, payload in zip(dots, payloads_by_dot(image), strict=True)} or None


def event_of(key: bytes, before: bytes | None, after: bytes, own: int, ids: Ids) -> RowEvent:
    """Return the event that turned `before` into `after`, written by the actor with index `own`."""
    actor, kind = ids(own), kernels.row_kind(after)
    seq = dict(kernels.row_context(after)).get(own, 0)
    if not seq or (before is not None and dict(kernels.row_context(before)).get(own, 0) >= seq):
        raise Violation(f"dots: a row was written without a new event of its own: {key!r}")
    observed = frozenset((ids(a), s) for a, s in kernels.row_live_dots(before)) if before is not None else frozenset()
    row = row_name(key, after, ids)
    if kind == LATEST:
        stamp, _, _, payload, expiry = kernels.row_latest(after)
        return RowEvent(actor, seq, row, kind, observed, (stamp, payload, expiry))
    if kind == CELL:
        return RowEvent(actor, seq, row, kind, observed, _step(before, after))
    observed -= {(ids(a), s) for a, s in kernels.row_live_dots(after)}  # a hand-back keeps the live dots
    mine = (own, seq) in kernels.row_live_dots(after)
    if kind == PRESENCE:
        return RowEvent(actor, seq, row, kind, observed, mine)
    payload = dict(zip(kernels.row_live_dots(after), payloads_by_dot(after), strict=True)).get((own, seq))
    return RowEvent(actor, seq, row, kind, observed, payload)


def _step(before: bytes | None, after: bytes) -> int | None:
    """Return the amount by which a cell changed, or None for a reset, which changes the cell's base."""
    _, _, _, p, n, base_seq, _, _ = kernels.row_cell(after)
    if before is None:
        return 0 if base_seq else p - n  # a hand-back repeats a reset that the history already has
    _, _, old_seq, old_p, old_n, old_base, _, _ = kernels.row_cell(before)
    if old_base == old_seq and kernels.row_dead(after):  # likewise, over the tombstone of an earlier hand-back
        return 0
    return None if base_seq != old_base else (p - old_p) - (n - old_n)
