"""Accessors for one encoded row."""

from __future__ import annotations

from crdtsync.kernels.pure.row_codec import (
    CELL,
    LATEST,
    VALUES,
    decode,
    decode_context,
    decode_kind,
    is_dead,
    live_dots,
)

Clock = dict[int, int]
Dots = list[tuple[int, int]]


def row_kind(image: bytes) -> int:
    """Return PRESENCE, VALUES, LATEST or CELL."""
    return decode_kind(image)


def row_context(image: bytes) -> Dots:
    """Return each actor's last event known to have touched this row, sorted by actor."""
    decode_kind(image)
    return list(decode_context(image)[0].items())


def row_dead(image: bytes) -> bool:
    """Return whether a row is a tombstone: no live dot, a deleted register, or a cell reset to its last event."""
    return is_dead(decode(image))


def row_log_dots(image: bytes) -> Dots:
    """Return the row's maximal events, under which the log indexes it: its context, or a register's winner."""
    parsed = decode(image)
    if parsed.kind == LATEST:
        return [(parsed.latest.actor, parsed.latest.seq)]
    return list(parsed.context.items())


def row_live_dots(image: bytes) -> Dots:
    """Return the live dots, a register's winner, or a cell's (owner, seq). The last two even for a tombstone."""
    return list(live_dots(decode(image)).items())


def row_covered(image: bytes, clock: Clock) -> bool:
    """Return whether `clock` covers the row's entire context."""
    decode_kind(image)
    return all(clock.get(actor, 0) >= seq for actor, seq in decode_context(image)[0].items())


def row_payloads(image: bytes) -> list[bytes]:
    """Return the sorted payloads of a VALUES row. A value that two actors wrote appears twice."""
    parsed = decode(image)
    if parsed.kind != VALUES:
        raise ValueError(f"row kind is {parsed.kind}, not {VALUES}")
    return sorted(payload for _, payload in parsed.live.values())


def row_latest(image: bytes) -> tuple[int, int, int, bytes | None, int]:
    """Return (stamp, actor, seq, payload or None if deleted, expiry or 0) of a LATEST row."""
    parsed = decode(image)
    if parsed.kind != LATEST:
        raise ValueError(f"row kind is {parsed.kind}, not {LATEST}")
    stamp, actor, seq, payload, expiry = parsed.latest
    return stamp, actor, seq, payload, expiry


def row_cell(image: bytes) -> tuple[int, int, int, int, int, int, int, int]:
    """Return (owner, start, seq, p, n, base_seq, base_p, base_n) of a CELL row."""
    parsed = decode(image)
    if parsed.kind != CELL:
        raise ValueError(f"row kind is {parsed.kind}, not {CELL}")
    owner, start, seq, p, n, base_seq, base_p, base_n = parsed.cell
    return owner, start, seq, p, n, base_seq, base_p, base_n


def row_cell_value(image: bytes) -> int:
    """Return a CELL row's contribution to its counter: (p - n) - (base_p - base_n)."""
    _, _, _, p, n, _, base_p, base_n = row_cell(image)
    return (p - n) - (base_p - base_n)
