"""Divides what is due into transactions.  That is one, unless the records are too large or the flow has a rate."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

from crdtsync.hub.outbound.ordered.member import Due, Member
from crdtsync.hub.outbound.weights import fitting, weight
from crdtsync.hub.store.state import Rows

BYTES_MAX = 64 << 20  # of the records in one transaction


@dataclass
class Piece:
    """The keys that go into one transaction, by flow."""

    keys: dict[str, list[str]] = field(default_factory=dict)
    forced: dict[str, list[str]] = field(default_factory=dict)


def pieces_of(rows: Rows, dues: Mapping[Member, Due]) -> list[Piece]:
    """In the order of `dues`."""
    pieces: list[Piece] = []
    total = 0
    for member, due in dues.items():
        for keys, is_forced in _batches(rows, member, due):
            size = weight(rows, member.flow.entity, keys)
            if not pieces or member.flow.rate or total + size > BYTES_MAX:
                pieces.append(Piece())
                total = 0
            by_flow = pieces[-1].forced if is_forced else pieces[-1].keys
            by_flow.setdefault(member.flow.name, []).extend(keys)
            total += size
    return pieces


def _batches(rows: Rows, member: Member, due: Due) -> Iterator[tuple[list[str], bool]]:
    """(keys, whether they are forced)."""
    for keys, is_forced in (due.forced, True), (due.keys, False):
        start = 0
        while start < len(keys):
            size = fitting(rows, member.flow.entity, keys[start : start + member.size])
            yield keys[start : start + size], is_forced
            start += size
