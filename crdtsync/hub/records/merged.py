"""The merged state of one record: the values that the hub publishes, and how it arrived at them.

The structs are stored as lists of their fields, so only append.
"""

from __future__ import annotations

from operator import attrgetter
from typing import Any, Final

from msgspec import Struct

from crdtsync.hub.kit import codec
from crdtsync.hub.kit.trace_context import TraceMark
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EXISTS, NEVER, Edit, Time

VERSION_STEP = 1000  # the numbers in between are for deliveries that an operator asks for
HOLDING = ("manual", "review", "error", "creation")  # kinds of open conflict that freeze a field
HELD: Final = "held"  # the kind that freezes a whole record after a gap; see `recovery/held_rows.py`
NUMBER_OF_COPIES: Final = "copies"  # the kind that freezes a row without a key; see `stages/merge/equal_rows.py`
WHOLE_RECORD = "*"  # in place of a field, for a conflict about all of them
PARKING = "~moving-"  # starts the key of a parked record; see `stages/merge/renaming.py`
FORMER_MARK = b"~former"  # shows without decoding that a row may have a `Former`


def next_version(version: int, now: float) -> int:
    """Microseconds since 1970, in steps, and always growing."""
    return max(version + VERSION_STEP, int(now * 1e6) // VERSION_STEP * VERSION_STEP)


def doubt_name(field: str, link: str) -> str:
    """In place of a field, for a conflict about whether one link's level is a count.  It holds no other link."""
    return f"{field}@{link}"


def parking_key(key: str, version: int) -> str:
    return PARKING + state.digest(key, version)[:16]


def is_parking_key(key: str) -> bool:
    return key.startswith(PARKING)


class Moved(Struct, array_like=True, frozen=True):
    """Under a key that a record has left: where it went.  Of a parked record: where it was, and who parked it."""

    key: str
    version: int
    link: str = ""  # its prefix


class Former(Struct, array_like=True, frozen=True):
    """What a record had when it was deleted."""

    version: int  # of the deletion
    names: list[str]  # of its fields
    mark: bytes = FORMER_MARK


class Winner(Struct, array_like=True, gc=False):
    """The edit that a field has its value from."""

    system: str
    time: Time


class ConflictMark(Struct, array_like=True):
    """A field's latest conflict."""

    id: str
    kind: str  # empty unless it is open
    since: Time | None = None  # of one in the review queue: the time of its earlier side


class Decision(Struct, array_like=True, omit_defaults=True):
    """A person's choice of a field's value."""

    edit: Edit
    system: str  # whose rank it has
    replaced: dict[str, Time]  # by link, the time of the edit that it replaces
    undo: str = ""  # the id of the undo that has reverted the field, or restored the record


class TakenEdit(Struct, array_like=True, gc=False):
    """A branch's last edit of a field, as of the record's last merge."""

    time: Time
    share: Any  # see `Edit.share`


class StandIn(Struct, array_like=True, frozen=True):
    """Replaces a branch's link until the branch has followed a rename; see `store/logs/site_renames.py`."""

    system: str
    notice: int  # its number
    link: bytes | None = None


class Published(Struct, array_like=True):
    """What flows deliver.  The rows of both forms of a record start with these fields."""

    # RULE: it grows with every change of `exists` or `values`.  It is 0 if the hub has never had the record.
    version: int = 0
    time: Time = 0  # of the last change, in its source
    correlation: str = ""
    exists: bool = False  # as stored, false for a record that is withdrawn
    erased: bool = False
    values: dict[str, Any] = {}


class Provenance(Struct, array_like=True):
    """The fields of `Merged` that only merging needs.  They are packed by themselves, so that flows can skip them."""

    winners: dict[str, Winner]
    deleted_at: Time
    store_edits: dict[str, Edit]
    conflicts: dict[str, ConflictMark]
    decisions: dict[str, Decision]
    inputs: dict[str, str]
    mirrored: dict[str, Edit] | None
    last_settled: bytes | None = None
    moved: Moved | None = None
    withdrawn: bool = False
    former: Former | None = None
    taken: dict[str, dict[str, TakenEdit]] | None = None
    stand_ins: dict[str, StandIn] = {}
    lost: dict[str, Any] = {}
    former_owners: list[str] | None = None


# By the name of a field of `Provenance`, a getter for the fields up to and including it.
_provenance_up_to = {
    name: attrgetter(*Provenance.__struct_fields__[:count])
    for count, name in enumerate(Provenance.__struct_fields__, start=1)
}


class Merged(Published):
    # RULE: each value follows from the links' edits, `store_edits` and `decisions`, in whatever order they were read.
    # Only an open conflict keeps an earlier one.  The winner names the edit.
    winners: dict[str, Winner] = {}
    # RULE: no edit of a field up to this time counts.  While the record is deleted, it has no values.
    deleted_at: Time = NEVER
    store_edits: dict[str, Edit] = {}  # made through the ordinary API, and the corrections of counters
    # RULE: an open mark and its row in the queue change in one batch.  A field that it holds is updated nowhere.
    # The mark of a stock level that only waits for a comparison has no row; see `recovery/doubted_counts.py`.
    conflicts: dict[str, ConflictMark] = {}
    # RULE: a decision replaces only the edits that the hub had read by then.
    decisions: dict[str, Decision] = {}
    inputs: dict[str, str] = {}  # by link, its `Link.unmerged` at the last merge
    traces: list[TraceMark] = []  # of the last edits, while tracing is on
    # Only the node that runs a system writes the row of its link.  Until it has, the link is derived from one of these.
    mirrored: dict[str, Edit] | None = None  # the edits of a link in the short form of format 1
    last_settled: bytes | None = None  # the record's row before it expanded
    moved: Moved | None = None
    withdrawn: bool = False  # it exists, but its row has left a flow's filter, so one-way flows take it for deleted
    former: Former | None = None
    # RULE: `values` include exactly these edits of the branches, by link and field.  None: that is not known.
    taken: dict[str, dict[str, TakenEdit]] | None = None
    # RULE: the stored link under such a prefix may be another record's, so nothing reads it.
    stand_ins: dict[str, StandIn] = {}
    # RULE: by field, the amounts that `values` lack.  After a fork, their row in the store may be another side's.
    lost: dict[str, Any] = {}
    # RULE: only an erased record that rows of a subset may follow has these.  See `runtime/former_owners.py`.
    former_owners: list[str] | None = None

    @property
    def dropped_fields(self) -> list[str]:
        """Those that it had before it was deleted and created again.  A system that missed the deletion has them."""
        return [name for name in self.former.names if name not in self.values] if self.former else []

    def open_conflict(self, name: str) -> str:
        """The kind of the open conflict about a field, or ""."""
        return self.conflicts[name].kind if name in self.conflicts else ""

    @property
    def is_vacated(self) -> bool:
        """Whether the record has left this key for another."""
        return self.moved is not None and not self.exists

    @property
    def is_held(self) -> bool:
        """Whether only a person's answer may change the record, or its row in any two-way system."""
        return bool(self.conflicts) and self.open_conflict(WHOLE_RECORD) == HELD

    def held(self, name: str) -> bool:
        """Whether a field waits for a person.  Two-way systems keep their own values meanwhile."""
        return bool(self.conflicts and self.holding(name))

    def held_in(self, link: str, name: str) -> bool:
        """Like `held`, and also while a person has to say whether this link's level is a count."""
        return bool(self.conflicts and (self.holding(name) or self.open_conflict(doubt_name(name, link))))

    def holding(self, name: str) -> str:
        """The id of the conflict that a field waits for, or ""."""
        if self.is_held:
            return self.conflicts[WHOLE_RECORD].id
        if self.open_conflict(EXISTS) == NUMBER_OF_COPIES:
            return self.conflicts[EXISTS].id
        return next(
            (self.conflicts[each].id for each in (WHOLE_RECORD, name) if self.open_conflict(each) in HOLDING), ""
        )

    def time_of(self, name: str) -> Time:
        """Return the time of the edit that gave a field its value."""
        return self.winners[name].time if name in self.winners else NEVER

    def current_traces(self) -> list[TraceMark]:
        """None, once an edit without a trace has followed."""
        return self.traces if self.traces and self.traces[-1].version == self.version else []

    def pack(self) -> bytes:
        """The row of an expanded record: the fields of `Published`, the packed `Provenance`, and any traces."""
        packed = codec.pack(_provenance_up_to[self._last_stored_field()](self))
        is_shown = self.exists and not self.withdrawn
        row = [self.version, self.time, self.correlation, is_shown, self.erased, self.values, packed]
        traces = self.current_traces()
        return codec.pack([*row, traces] if traces else row)

    def _last_stored_field(self) -> str:
        """The last fields of `Provenance` are rarely used, and are left out while they have their defaults."""
        if self.former_owners is not None:
            return "former_owners"
        if self.lost:
            return "lost"
        if self.stand_ins:
            return "stand_ins"
        if self.taken is not None:
            return "taken"
        if self.moved or self.withdrawn or self.former:
            return "former"
        return "last_settled"
