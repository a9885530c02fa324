"""The merged state of one record: the values that the hub publishes, and how it arrived at them."""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from crdtsync.hub import codec
from crdtsync.hub.edits.edit import EXISTS, NEVER, TIME, Edit

VERSION_STEP = 1000  # the numbers in between are for deliveries that an operator asks for
HOLDING = ("manual", "review", "error")  # kinds of open conflict that freeze a field
TRACES = 7  # the position of `Merged.traces` in the row, which ends before it if there are none


def next_version(version: int) -> int:
    """Microseconds since 1970, in steps, and always growing."""
    return max(version + VERSION_STEP, time.time_ns() // (1000 * VERSION_STEP) * VERSION_STEP)


def traces_of(packed: bytes | None) -> list[list[Any]]:
    """`Merged.traces` of a stored row."""
    row = codec.unpack(packed) if packed else []
    return row[TRACES] if len(row) > TRACES else []


@dataclass(slots=True)
class Published:
    """What flows deliver.  It is the start of the stored row, and quicker to read than all of it."""

    version: int = 0
    time: float = 0  # of the last change, in its source
    correlation: str = ""
    exists: bool = False
    erased: bool = False
    values: dict[str, Any] = field(default_factory=dict)

    @classmethod
    def unpack(cls, packed: bytes | None) -> Published:
        return cls() if packed is None else cls(*codec.unpack(packed)[:6])


@dataclass(slots=True)
class Merged(Published):
    winners: dict[str, list[Any]] = field(default_factory=dict)  # field -> [system, time of its edit]
    deleted_at: float = NEVER  # edits up to this time belong to a record that was deleted
    store_edits: dict[str, Edit] = field(default_factory=dict)  # made through the ordinary API
    # field -> [id, its kind while it is open or else "", and for one in the queue the time of its earlier side]
    conflicts: dict[str, list[Any]] = field(default_factory=dict)
    # field -> [a person's choice as an edit, the system whose rank it has, {link: time of the edit that it replaces}]
    decisions: dict[str, list[Any]] = field(default_factory=dict)
    inputs: dict[str, str] = field(default_factory=dict)  # link -> its `Link.unmerged` at the last merge
    mirrored: dict[str, Edit] | None = None  # the edits of a link that is stored in the short form of `mirror.py`
    traces: Sequence[list[Any]] = ()  # [version, trace context] of the last edits, while tracing is on

    def open_conflict(self, name: str) -> str:
        """The kind of the open conflict about a field, or ""."""
        return str(self.conflicts[name][1]) if name in self.conflicts else ""

    def held(self, name: str) -> bool:
        """Whether a field waits for a person.  Two-way systems keep their own values meanwhile."""
        return self.open_conflict(name) in HOLDING

    def pack(self) -> bytes:
        rest = [self.winners, self.deleted_at, self.store_edits, self.conflicts, self.decisions, self.inputs]
        details = codec.pack([*rest, self.mirrored])
        row = [self.version, self.time, self.correlation, self.exists, self.erased, self.values, details]
        return codec.pack([*row, self.traces] if self.traces and self.traces[-1][0] == self.version else row)

    @classmethod
    def unpack(cls, packed: bytes | None) -> Merged:
        if packed is None:
            return cls()
        row = codec.unpack(packed)
        traces = row.pop() if len(row) > TRACES else ()
        details = row.pop()
        if type(details) is bytes:
            merged = cls(*row, *codec.unpack(details))
            merged.traces = traces
            return merged
        merged, (system, created, times) = cls(*row), details
        merged.traces = traces
        values = {**merged.values, EXISTS: True}
        merged.mirrored = {name: [times.get(name, created), value, None, NEVER] for name, value in values.items()}
        merged.winners = {name: [system, edit[TIME]] for name, edit in merged.mirrored.items()}
        return merged
