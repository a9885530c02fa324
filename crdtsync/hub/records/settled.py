"""The row of a settled record: its values once, and of each link only what does not follow from them.

A field is *original* until it is edited, and then needs no state.  Its value is from the first link, and is as old as
the record.  A link whose system created the record has an edit of that value, and one whose system got the record from
the hub has seen it.  Before a field changes, this is spelled out in each link.

The value of a counter is the total of its edits, and its winner is the last of them.  Hubs below `COUNTERS_FORMAT`
would take the total for the value of that edit.

The structs are stored as lists of their fields.  native/hub_settled_row.pxi reads and writes the same row, and only it
stores the states of a write in flight.  A row may lack a link that it shares with others; see `shared_links.py`.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Any

from msgspec import Struct

from crdtsync.hub.kit import codec
from crdtsync.hub.kit.trace_context import TraceMark
from crdtsync.hub.records.merged import ConflictMark, Published
from crdtsync.hub.store.links.edit import BLANK, Edit, Time, Version
from crdtsync.hub.store.state import ROW_BYTES_MAX

# The row is the MessagePack map {2: Settled}.  Every row of format 1 is a list, so no reader of that can misread it.
MARK = b"\x81\x02"
SETTLED_BYTES_MAX = ROW_BYTES_MAX // 2  # a larger record is expanded.  `Merged.last_settled` has to hold the row
COUNTERS_FORMAT = 4  # of the hub's state, from which on records with counters are settled
BRANCHES_FORMAT = 4  # the same for records with a link at a branch


class Creation(IntEnum):
    """How far the hub has got with creating the record in a system.  The response and the echo come in any order."""

    NONE = 0  # the system had the record by itself
    SENT = 1
    ANSWERED = 2
    ECHOED = 3
    DONE = 4
    ELSEWHERE = 5  # a branch's link has its own row.  This one has only the merged edits, and their `unmerged` as `ref`


class Pending(Struct, array_like=True, gc=False):
    """A value that the hub has written, and whose echo has not arrived."""

    value: Any
    time: Time  # of the edit that it comes from
    version: Version = None  # see `Link.pending_versions`


class SettledLink(Struct, array_like=True, gc=False):
    """A `Link` to a system with an exact log, or the edits of services."""

    name: str  # `Flow.link`, or STORE
    version: Version
    synced: Time
    ref: Any = None
    created: Time | None = None  # when the system created the record, if it did
    creation: Creation = Creation.NONE  # by the hub
    edits: dict[str, Edit] = {}  # a winning edit is stored without its value if that is the record's
    seen: dict[str, Time] = {}  # `Written.seen` of the fields that the hub has written
    differs: dict[str, Any] = {}  # the values in which the system differs from the record
    lacks: list[str] = []  # the record's fields that the system has not reported
    pending: dict[str, Pending] = {}

    def known(self, values: dict[str, Any]) -> dict[str, Any]:
        """The system's fields, given the record's.  Do not change the result."""
        if not self.differs and not self.lacks:
            return values
        return {name: value for name, value in values.items() if name not in self.lacks} | self.differs


class Settled(Published, gc=False):
    links: list[SettledLink] = []  # the first has created the record
    winners: dict[str, int] = {}  # for each field that is not original, the index of the link that has its value
    conflicts: dict[str, ConflictMark] = {}  # closed ones only
    traces: list[TraceMark] = []

    @property
    def created(self) -> Time:
        created = self.links[0].created
        assert created is not None
        return created

    def time_of(self, name: str) -> Time:
        """Return the time of the edit that gave a field its value."""
        if name in self.winners:
            return self.links[self.winners[name]].edits[name].time
        return BLANK if self.values[name] is None else self.created

    def pack(self) -> bytes:
        return MARK + codec.pack(self)

    @staticmethod
    def unpack(packed: bytes) -> Settled:
        return _decode(packed[len(MARK) :])


_decode = codec.decoder(Settled)
