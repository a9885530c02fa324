"""Conflicts in last-writer-wins registers: two concurrent writes, of which only one stays visible."""

from __future__ import annotations

import msgspec


class Conflict(msgspec.Struct, frozen=True):
    """The winning and the losing write of a conflict. A payload of None is a deletion."""

    bucket: str
    rowkey: bytes
    winner: int  # actor id
    won_stamp: int
    won: bytes | None
    loser: int  # actor id
    lost_stamp: int
    lost: bytes | None
