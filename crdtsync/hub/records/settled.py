"""The row of a settled record: its values once, and of each link only what does not follow from them.

A field is *original* until it is edited, and then needs no state.  Its value is from the first link, and is as old as
the record.  A link whose system created the record has an edit of that value, and one whose system got the record from
the hub has seen it.  `make_explicit` spells this out before a field changes.

The structs are stored as lists of their fields, so only append.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Any

from msgspec import Struct

from crdtsync.hub import codec
from crdtsync.hub.links.edit import BLANK, NEVER, UNKNOWN, Edit, Time, Version
from crdtsync.hub.records.merged import ConflictMark, Published
from crdtsync.hub.tracing.context import TraceMark

# The row is the MessagePack map {2: Settled}.  Every row of format 1 is a list, so no reader of that can misread it.
MARK = b"\x81\x02"


class Copy(IntEnum):
    """How far the hub has got with creating the record in a system.  The response and the echo come in any order."""

    NONE = 0  # the system had the record by itself
    SENT = 1
    ANSWERED = 2
    ECHOED = 3
    DONE = 4


UNDER_WAY = frozenset({Copy.SENT, Copy.ANSWERED, Copy.ECHOED})


class Pending(Struct, array_like=True, gc=False):
    """A value that the hub has written, and whose echo has not arrived."""

    value: Any
    time: Time  # of the edit that it comes from


class SettledLink(Struct, array_like=True, gc=False):
    """A `Link` to a system with an exact log, or the edits of services."""

    name: str  # `Flow.link`, or STORE
    version: Version
    synced: Time
    ref: Any = None
    created: Time | None = None  # when the system created the record, if it did
    copy: Copy = Copy.NONE
    edits: dict[str, Edit] = {}  # a winning edit is stored without its value, which is the record's
    seen: dict[str, Time] = {}  # `Written.seen` of the fields that the hub has written
    differs: dict[str, Any] = {}  # the values in which the system differs from the record
    lacks: list[str] = []  # the record's fields that the system has not reported
    pending: dict[str, Pending] = {}

    def known(self, values: dict[str, Any]) -> dict[str, Any]:
        """The system's fields, given the record's.  Do not change the result."""
        if not self.differs and not self.lacks:
            return values
        return {name: value for name, value in values.items() if name not in self.lacks} | self.differs

    def outdated(self, values: dict[str, Any]) -> list[str]:
        """The record's fields that the system neither has nor is about to report.  See `Link.has`."""
        names = []
        for name in {**self.differs, **self.pending}:
            present = self.pending[name].value if name in self.pending else self.differs[name]
            if values.get(name, present) != present:
                names.append(name)
        return names + [name for name in self.lacks if name not in self.pending and values[name] is not None]

    def note_value(self, name: str, value: Any, values: dict[str, Any]) -> None:
        """The system now has this value in a field that it had before."""
        if values.get(name, UNKNOWN) == value:
            self.differs.pop(name, None)
        else:
            self.differs[name] = value


class Settled(Published, gc=False):
    links: list[SettledLink] = []  # the first has created the record
    winners: dict[str, int] = {}  # for each field that is not original, the index of the link that has its value
    conflicts: dict[str, ConflictMark] = {}  # closed ones only
    traces: list[TraceMark] = []

    def link(self, name: str) -> SettledLink | None:
        for link in self.links:
            if link.name == name:
                return link
        return None

    @property
    def created(self) -> Time:
        created = self.links[0].created
        assert created is not None
        return created

    def time_of(self, name: str) -> Time:
        """Of the edit that a field has its value from."""
        if name in self.winners:
            return self.links[self.winners[name]].edits[name].time
        return BLANK if self.values[name] is None else self.created

    def has_written(self, link: SettledLink, name: str) -> bool:
        """Whether the hub has written a field to a system."""
        if name in link.seen:
            return True
        return link.copy is Copy.DONE and name in self.values and name not in self.winners and name not in link.lacks

    def make_explicit(self, name: str) -> None:
        """Give each link its own state of an original field."""
        if name in self.winners:
            return
        value, time = self.values[name], self.time_of(name)
        for link in self.links:
            if name in link.lacks:
                continue
            if link.created is not None:
                link.edits[name] = Edit(BLANK if value is None else link.created, value, None, NEVER)
            if link.copy is Copy.DONE:
                link.seen[name] = time
        self.links[0].edits[name].value = None
        self.winners[name] = 0

    def finish_copy(self, link: SettledLink) -> None:
        """The hub's creation of the record in a system has been both answered and echoed."""
        link.copy = Copy.DONE
        for name in self.winners:
            link.seen[name] = self.time_of(name)

    def pack(self) -> bytes:
        return MARK + codec.pack(self)

    @staticmethod
    def unpack(packed: bytes) -> Settled:
        return _decode(packed[len(MARK) :])


_decode = codec.decoder(Settled)
