"""The stream's position, as the hub stores it."""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec import Struct


class LastTransaction(Struct):
    """A restored server gives out the same GTIDs again.  This tells its transactions from those that it has lost."""

    before: str  # the GTIDs without it
    source: str
    number: int
    time: int  # of its commit on the server that made it, in seconds since 1970
    checksum: int  # of its first event and its first rows, which differ on a replica


class Position(Struct):
    is_mariadb: bool
    server: str  # its `Server.identity`
    gtids: str  # the transactions that have been yielded in full
    # Versions add it to the count of transactions.  It grows after a restore, and after a transaction that has used the
    # versions of several.
    offset: int = 0
    last: LastTransaction | None = None
    restores: int = 0  # how many the hub has seen
    blocked: list[str] = []  # the resources that have a gap once they can be read again

    @staticmethod
    def load(stored: Any) -> Position:
        return msgspec.convert(stored, Position)

    def dump(self) -> dict[str, Any]:
        stored: dict[str, Any] = msgspec.to_builtins(self)
        return stored
