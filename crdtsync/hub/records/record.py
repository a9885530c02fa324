"""A record while a page is processed: what was read of it, and what the stages have changed."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import astuple

from crdtsync.hub.kit.trace_context import HISTORY_MAX
from crdtsync.hub.mapping.pages import Arrival
from crdtsync.hub.records.merged import Merged
from crdtsync.hub.store.links.edit import EchoedEdit, Edit, Rules
from crdtsync.hub.store.links.link import Link
from crdtsync.support.clock import Clock


class Source(Struct, gc=False):
    """Where a change in the change log is from."""

    system: str
    time: float  # 0 if that is not known
    transaction: str = ""
    correlation: str = ""


class EventEdits(Struct, gc=False):
    """What a record's system had edited on this page, after one of its events."""

    source: Source
    values: dict[str, Any]


class Step(Struct, gc=False):
    """One event has changed one field in a system."""

    link: str  # its name
    old: Any
    new: Any
    is_certain: bool  # the application has made it.  Otherwise a scan has found it, or the hub may have caused it


class RivalUpdate(Struct, gc=False):
    """One database has updated a row without a key, while another has deleted it or updated it differently."""

    link: str  # its name
    time: float
    rival: str  # the name of the other's link
    has_rival_deleted: bool


class PostedMovement(Struct, gc=False):
    """A movement that this unit of work posts to one of the record's ledgers."""

    source: Source
    field: str
    amount: int
    at: float  # its time in the ledger.  A later count has superseded it
    reverses: str = ""  # the id of the change that it undoes


class FirstCount(Struct, gc=False):
    """The count that starts a ledger.  It is written with the record's other fields, so no reader sees it alone."""

    level: int
    at: float


class Destination(Struct, gc=False):
    """A ledger of another record."""

    record: str  # its key in the store
    field: str


class Cause(Struct):
    """What led to a merge."""

    time: float = 0  # of the last event; 0 if that has none
    correlation: str = ""
    system: str = ""  # of the last event
    transaction: str = ""
    transactions: dict[tuple[str, str], None] = {}  # (system, transaction or "") of all edits, in order
    traces: list[str] = []  # the contexts of the traced events
    stored_at: float = 0  # when a service last wrote to the map, if that is known
    may_have_calls: bool = False  # even if the map is as the hub wrote it; see `stages/merge/calls.py`
    has_races: bool = False  # see `stages/merge/races.py`
    resolved: list[str] = []  # fields that a person has just decided
    # A record is merged once for a page.  These give each event and each movement its own entry in the change log.
    events: list[EventEdits] = []
    movements: list[PostedMovement] = []
    levels: dict[str, int] = {}  # of the ledgers that a person has just counted, before that
    counts: dict[str, Source] = {}  # by ledger, where a count is from that this unit of work posts
    forked: list[str] = []  # fields that the office and a branch have changed while both were merging
    totals: dict[str, Any] = {}  # what those of them that are numbers would be as counters, if that is known
    steps: dict[str, list[Step]] = {}  # by field, in order
    # Of a row without a key that an update has led to; see `merge/equal_rows.py`.
    is_repeated_update: bool = False  # two databases have made that update
    rival_update: RivalUpdate | None = None

    @property
    def source(self) -> Source:
        return Source(self.system, self.time, self.transaction, self.correlation)


class Record(Struct):
    """A record in its expanded form."""

    entity: str
    key: str
    merged: Merged
    clock: Clock
    inherited: dict[str, Link] = {}  # by prefix, the links that are in the record's row; see `stored.read_record`
    outdated: set[str] = msgspec.field(default_factory=set)  # those of these that are newer than their own rows
    apart: set[str] = msgspec.field(default_factory=set)  # the links that were read from other branches' own rows
    unwritten: dict[str, Any] = {}  # values that it got on this page while it was settled, and that its map lacks
    # Set by the stages that find edits, plan and confirm.
    links: dict[str, Link] = {}  # by prefix, those that were asked for
    dirty: dict[str, Rules] = {}  # by prefix, the links to store
    to_merge: bool = False
    to_settle: bool = False  # if it can be, even though it has not changed
    edited: set[str] | None = msgspec.field(default_factory=set)  # the fields to merge; None for all
    inserted: set[str] = msgspec.field(default_factory=set)  # the links whose systems have just inserted its row
    echoed: dict[tuple[str, str], EchoedEdit] = {}  # by prefix and field, the last ones; only if its rows are copied
    cause: Cause = msgspec.field(default_factory=Cause)
    # Set by the merge stage.
    merged_changed: bool = False
    contested: list[str] = []  # the fields in which it has just met concurrent edits
    updates: dict[str, Any] = {}  # for its map
    removed: tuple[str, ...] = ()  # the fields that leave its map before the `updates`, unless they are right
    delete: bool = False  # its map
    is_renamed: bool = False  # it has come to its key, or has left it
    has_only_moved: bool = False  # nothing but its movements was merged, so its map was not read
    ledgers_to: dict[str, Destination] = {}  # by field, where its ledgers' entries go when its map is deleted
    first_counts: dict[str, FirstCount] = {}  # by field
    rows: dict[str, Any] = {}  # other rows that change with it, such as conflicts; None deletes a row

    @property
    def name(self) -> str:
        """Its key in the store."""
        return f"{self.entity}:{self.key}"

    def caused_by(self, arrival: Arrival, system: str) -> None:
        cause = self.cause
        cause.time = 0 if arrival.origin.baseline else arrival.time
        cause.correlation, cause.system, cause.transaction = arrival.correlation, system, arrival.event.transaction
        cause.transactions[system, cause.transaction] = None
        if arrival.trace and arrival.trace not in cause.traces:
            cause.traces = [*cause.traces, arrival.trace][-HISTORY_MAX:]
        if self.edited:
            links = [self.links[prefix].edits for prefix in self.dirty]
            values = {name: edits[name].value for edits in links for name in self.edited if name in edits}
            cause.events.append(EventEdits(cause.source, values))

    def note_steps(self, link: str, edits: Mapping[str, Edit], names: list[str], *, is_certain: bool) -> None:
        """Keep an event's edits for `merge/lost_updates.py`, since the link keeps only the last of each field."""
        for name in names if self.merged.exists else ():
            if (edit := edits.get(name)) is not None:
                self.cause.steps.setdefault(name, []).append(Step(link, edit.old, edit.value, is_certain))

    def note_movement(self, field: str, amount: int, at: float, reverses: str = "") -> None:
        """Attribute a change of a ledger's level to the present cause."""
        self.cause.movements.append(PostedMovement(self.cause.source, field, amount, at, reverses))

    def take_movements(self, movements: list[PostedMovement]) -> None:
        """Those that it got before it was expanded."""
        cause, last = self.cause, movements[-1].source
        cause.system, cause.time, cause.transaction, cause.correlation = astuple(last)
        cause.movements, self.to_merge = movements, True

    def touch(self, fields: Iterable[str] | None) -> None:
        """Have these fields merged, or all."""
        self.to_merge = True
        if fields is None:
            self.edited = None
        elif self.edited is not None:
            self.edited.update(fields)
