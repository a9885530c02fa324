"""What the stages hand to each other.  A page is a list of one of these structs; `pipeline.py` shows their order."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Literal

from msgspec import Struct

from crdtsync.hub.connector import Event, Write
from crdtsync.hub.kit.batching import chunks as chunks
from crdtsync.hub.spec import Flow
from crdtsync.hub.store.links.edit import EXISTS, REMOVED, Snapshot, Version
from crdtsync.hub.store.links.intent import Intent
from crdtsync.hub.tasks.lifecycle.conditions import Reason

Outcome = Literal["applied", "unchanged", "duplicate", "filtered", "ignored", "quarantined", "dry_run"]
Replaced = dict[str, dict[str, list[Any]]]  # by the key of a link's row and by field, values that writes have replaced
ChangedKey = tuple[str, Any, Any]  # a table, and the old and the new value of one column of a row's key
FOLLOWS_RENAME = "follows-rename"  # the type of all events in a page of `rules/ids/referrers.py`
EXTREME = (RecursionError, ArithmeticError)  # what reading a very deep value or a huge number raises


class Invalid(Exception):
    """An event or a record that cannot be used.  The message says why, and holds no personal data."""

    def __init__(self, reason: str, *, waits_for: str = "") -> None:
        super().__init__(reason)
        self.waits_for = waits_for  # the record whose arrival would make it valid


class Origin(Struct, frozen=True):
    """How a page of events came in."""

    kind: Literal["stream", "poll", "scan", "inbox"]
    received: float
    flow: str = ""  # only this flow takes them
    baseline: bool = False  # they come from a backfill
    attempts: int = 0  # of a dead letter that is replayed
    filling: frozenset[str] = frozenset()  # flows whose first backfill since their mapping changed is not complete
    replaced: Replaced | None = None  # since they were asked for; see `edits/slow_reads.py`
    follows_failure: bool = False  # the hub may have lost its notes of the writes that they show, as with a failed node
    is_unfinished: bool = False  # their last transaction may go on in the next page
    is_compared: bool = False  # nothing proves yet which record a row is, so a change of key renames none


class ReusedKey(Struct, frozen=True):
    """The hub has moved a row away from a key that another site may have given to another row."""

    value: Any  # a changed part of the new key
    system: str  # that has renamed the row
    since: float  # that system's references to the old key may mean the other row from this time on


class Arrival(Struct, gc=False):
    """From the read stage: an event, with what it leaves out filled in."""

    event: Event
    origin: Origin
    time: float  # of the change
    version: Version
    correlation: str
    duplicate: bool = False  # an event with its id was applied before
    trace: str = ""  # the context of its span; see `kit/trace_context.py`
    follows_move: bool = False  # the hub's change of another row's key has set it off; see `inbound/own_effects.py`
    reused_keys: tuple[ReusedKey, ...] = ()  # those of these changes whose old key may have another record now
    changed_keys: set[ChangedKey] | None = None  # the keys that its transaction has changed

    @property
    def is_logged_edit(self) -> bool:
        """Return whether the system's log shows it as a change by the application."""
        return self.origin.kind == "stream" and not self.event.own

    @property
    def may_be_unknown_write(self) -> bool:
        """Whether it may show a write of the hub that no link knows of.

        That is the cascade of a move, or the echo of a node that may have failed before its state had replicated.
        """
        return self.follows_move or (self.origin.follows_failure and self.event.own)


class Reading(Struct, gc=False):
    """From the map stage: an event as one flow reads it.  A flow of movements gets it unmapped."""

    arrival: Arrival
    flow: Flow
    key: str | None = None  # None: the event names its records by an alias
    values: dict[str, Any] | None = None  # typed, in clear text; None for a deletion, or if the transform dropped it
    old_key: str | None = None  # if the change has altered the key
    filtered: bool = False  # the flow's `where` does not match.  Then it has no `values`, and no `error`
    error: Invalid | None = None  # why the event cannot be assigned to records
    values_error: Invalid | None = None  # why it has no `values`.  That counts only if one of its records takes it
    is_new_row: bool = False  # it is not the row that has had its key so far

    def finding(self, outcome: Outcome, records: Iterable[str] = (), error: Invalid | None = None) -> Finding:
        return Finding(self.arrival, self.flow, outcome, list(records), error)


class Finding(Struct, gc=False):
    """From the stage that finds edits: what a reading meant.  The edits themselves are in the records' links."""

    arrival: Arrival
    flow: Flow | None  # None in a summary of what the event meant to several flows, or to none
    outcome: Outcome
    records: list[str]  # such as "product:A-1"
    error: Invalid | None = None  # why it is quarantined
    parts: tuple[Finding, ...] = ()  # of a summary

    def by_flow(self) -> tuple[Finding, ...]:
        return self.parts if self.flow is None else (self,)


class Item(Struct, gc=False):
    """From the plan stage: a write, with what the confirm stage needs to know of it."""

    write: Write
    values: Snapshot  # the entity's fields that it sends, with personal data sealed
    error: str = ""  # why it cannot be sent
    digest: str = ""  # one-way: of its content
    intent: Intent | None = None  # two-way
    renamed_to: str = ""  # two-way: the record's key, if that has changed since the write was planned

    @property
    def is_removal(self) -> bool:
        """Return whether a two-way flow deletes the row only because its system may not have the record."""
        return self.intent is not None and self.intent.times.get(EXISTS) == REMOVED


class PackedItem(Item, gc=False):
    """With a `PackedWrite` of a flow whose columns are its fields."""

    @property  # type: ignore[misc]
    def values(self) -> Snapshot:  # type: ignore[override]
        return self.write.data


class Plan(Struct):
    """The items of a batch, or what has to be read from the system before they can be planned."""

    items: list[Item] = []
    refs: list[Any] = []  # of records whose state in the system is in doubt: fetch them, and plan again
    catch_up: bool = False  # a stock level differs without a known cause: read the orders, and plan again
    doubts: dict[str, Snapshot] = {}  # by key, the `History.alternatives` behind `refs`
    placed: list[str] = []  # keys that take part in a rename.  Those whose rows have yet to move have no item
    waits_for: Reason | None = None  # nothing can be planned yet: plan again in a moment
