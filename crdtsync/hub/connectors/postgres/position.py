"""The stream's position, as the hub stores it."""

from __future__ import annotations

from typing import Any, Literal

import msgspec
from msgspec import Struct

GapKind = Literal["lost", "emptied", "restored"]
# This note has the `lsn` of the position at which the hub last set out to replace its slot.  While that is still the
# stored position, a slot that is ahead of it is the new one, and no sign that the hub's state was restored.
SLOT_REPLACED_AT = "slot replaced at"
# With an OID, this note says that a new copy takes that table's name.  Its rows in the log are not the new copy's.
REPLACED_TABLE = "replaced table {}"


class Server(Struct, array_like=True, frozen=True):
    """Whose log an LSN refers to."""

    system: str  # the identifier that initdb chose
    timeline: int
    branched: int  # the LSN at which the timeline began, since two promotions can choose the same number
    database: int  # its OID
    started: str  # when the server did


class Commit(Struct, array_like=True, frozen=True):
    """The last transaction that the stream has brought.  Without an `xid` it only says that none came after `lsn`."""

    lsn: int  # of its commit record
    xid: int
    microseconds: int  # since 2000, by the server's clock


class Witness(Struct, array_like=True, frozen=True):
    """A transaction that the hub has aborted, by which it can tell later whether the server has the same past.

    A restored server uses log positions and transaction ids again, so neither number proves anything.  But the
    transaction that gets the witness's id there has most likely committed.  It needs no privilege, and changes no data.
    """

    xid: int  # with its epoch
    lsn: int  # after its abort


class Position(Struct):
    """Release 0.2.0 stored only the first two fields."""

    lsn: int  # with the offset.  Every transaction that committed before it has been yielded in full
    tables: dict[str, int | None]  # by resource, its `Publication.membership`
    offset: int = 0  # added to LSNs, so that versions keep rising after a restore
    server: Server | None = None
    last: Commit | None = None
    read_until: int = 0  # a server with the log before it has all that the hub has read.  Idle streams go far beyond it
    restores: int = 0  # how many the hub has seen
    publication: int = 0  # its OID
    shapes: bytes = b""  # see `shapes`.  Packed once, because every page stores its position
    blocked: dict[str, GapKind] = {}  # by flow, the gap to report once it can be read again
    witness: Witness | None = None  # from about the time of the last change that was read

    @staticmethod
    def load(stored: Any, lsn_offset: int) -> Position:
        """`lsn_offset` is the setting.  It can raise the offset, and never lowers it."""
        position = msgspec.convert({"offset": lsn_offset, **stored}, Position)
        raised = max(lsn_offset - position.offset, 0)
        position.lsn += raised
        position.offset += raised
        return position

    def dump(self) -> dict[str, Any]:
        stored: dict[str, Any] = msgspec.structs.asdict(self)
        for name in ("server", "last", "witness"):
            stored[name] = stored[name] and list(msgspec.structs.astuple(stored[name]))
        return stored

    @property
    def server_lsn(self) -> int:
        return self.lsn - self.offset
