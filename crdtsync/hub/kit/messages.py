"""The objects that pass between the hub and a connector: events, pages, webhooks, writes, results and problems."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal

from crdtsync.hub.kit.jsontext import with_key
from crdtsync.hub.spec import Flow


@dataclass(slots=True)
class Event:
    """The state of one record in a system at one moment, or its deletion."""

    resource: str
    """The table, topic or other resource that the record belongs to. The event goes to the flows that have this
    resource. A flow without a resource takes every event of its system."""
    data: dict[str, Any]
    """The record, with the system's own field names and structure. A missing field means that the system has not sent
    it, while None means that the field is empty."""
    deleted: bool = False
    """True if the record was deleted. `data` then needs only the record's key, or nothing if `aliases` identifies the
    record."""
    id: str = ""
    """An id that stays the same if the system delivers this event again, so that the hub can drop the duplicate. You do
    not need it if `version` already makes a duplicate harmless."""
    time: float | None = None
    """When the change was made, in seconds since 1970. None stands for the time of arrival."""
    version: int | float | None = None
    """A number that orders the events of one record in this system. None stands for `time`."""
    current: bool = False
    """True if you have just read this state from the system. The hub then treats it as newer than any other event with
    the same version."""
    own: bool = False
    """True if the event reports a write that the hub made. See `marks_own_writes`."""
    ref: Any = None
    """The system's address of the record. The hub hands it back to you in `Write.ref`, and as an argument of
    `fetch`."""
    aliases: Sequence[str] = ()  # one that has a scope from `alias_scopes.py` does not stand for all its records
    """The system's own ids for the record. The first id in the list identifies the record. If a later event has the
    same first id but a different key, the hub changes the record's key. An event without a key applies to all records
    whose events have had the same first id."""
    previous: dict[str, Any] | None = None
    """The old values of the key columns, if the change may have altered the key. There is a special case for a database
    that checks unique keys only at the commit. There, a transaction can insert a row with a key that another row has
    not given up yet. For such an insert, give None as the old value of each key column."""
    correlation: str = ""
    """An id that accompanies the change through all systems, so that you can trace it. If it is empty, the hub takes
    `id`, or else a new id."""
    type: str = ""
    """The system's name for this kind of event, which the hub shows in its event log."""
    erase: bool = False
    """True if the event is a request to erase a person's data. The hub erases the record everywhere."""
    error: str = ""
    """If the connector cannot read the event, the reason. The event and its `data` then become a dead letter, and the
    hub continues with the other events."""
    traceparent: str = ""
    """The W3C trace context that came with the event."""
    tracestate: str = ""
    """The `tracestate` header that belongs to `traceparent`."""
    transaction: str = ""
    """An id that all events of one transaction in the system share. The hub keeps it in the record's history."""
    replaces: bool = False
    """Set it together with `previous` if two rows of the system can never have the same key, not even during a
    transaction. The hub then knows that no other row still has this event's new key."""
    shares_key: bool = False
    """Set it if other rows may have the same key as this row. If the flow filters this row out, for example by its
    `where`, the hub then neither withdraws the record with that key from the targets nor renames it. The record may
    belong to one of the other rows."""
    old: dict[str, Any] | None = None
    """For an update: the values that the counter columns had before it, by column. It is needed only for counters with
    `start = "shared"`. None means that the system does not report the old values. See
    docs/guide/hub-counters.md#start-from-a-dump."""


@dataclass(slots=True)
class Gap:
    """Records may have changed without an event.  The hub verifies their flows at once, or reports that it cannot.

    `lost`: changes are missing from the log, as after a lost slot, a migration or a table that was replaced.
    `failover`: the same, and another server has taken over, which may lack the hub's last writes.
    `emptied`: all rows were removed and a reload may follow, so the hub waits until the resource is quiet.
    `cascaded`: foreign keys have changed or deleted rows, which the log leaves out.  The deletions wait for nobody.
    `restored`: the system has gone back to an earlier state.  What that has reverted or removed waits for a person.
    The versions of later events, scans and writes must still be higher than all earlier ones.
    """

    reason: str  # a sentence for operators, which says what has happened
    kind: Literal["lost", "failover", "emptied", "cascaded", "restored"] = "lost"
    resource: str = ""  # empty: all of the system's
    transaction: str = ""  # that has emptied it.  If that also fills it again, the hub expects no further rows
    is_replaced: bool = False  # with `lost`: a new table has taken its place, and may still be being loaded
    is_log_whole: bool = False  # with `lost`: the log has every write, and only a migration may have changed rows
    shows_inserts: bool = False  # with `restored`: the log goes on with every insert since the restore


@dataclass(slots=True)
class Backlog:
    """What waits inside a system, after the page that reports it.  Report a gap before a backlog that is past it."""

    size: int
    unit: str = "changes"  # such as "bytes" or "messages"
    seconds: float | None = None  # every change older than this has been yielded.  None: known only if `size` is 0


@dataclass(slots=True)
class Page:
    """What `stream`, `poll` and `scan` yield: events, and the position at which to resume after them."""

    events: list[Event] = field(default_factory=list)
    """A list of events."""
    position: Any = None
    """Where to resume. It is stored atomically with the events' effects. None keeps the stored position."""
    total: int | None = None
    """Roughly how many records the whole scan has, or None if that is unknown."""
    rescan: bool = False
    """Set it if changes were lost. The hub then backfills the system's flows again. If the page also has `gaps`, the
    hub backfills only the flows that it cannot verify."""
    gaps: Sequence[Gap] = ()
    """A `Gap` says that records may have changed without an event. The hub then verifies the affected flows."""
    backlog: Backlog | None = None
    """A `Backlog`, which says how much is still to be read. If a stream reports no backlog, it counts as caught up when
    it yields an empty page."""
    blocked: Mapping[str, str] | None = None
    """The flows that cannot be read now. It is a dict that maps each flow's name to advice on what to do. None keeps
    the value from the earlier pages. Report a gap when a flow can be read again."""
    acknowledges: bool = True
    """A stream normally acknowledges a page to its system, such as a queue, right after the `yield`. So the hub resumes
    the stream only once the page is on disk. Set this to False if you will acknowledge nothing after this page. The hub
    then reads on without waiting for its disk. The next page that has True waits for both."""
    unfinished: bool = False
    """Set it if the page's last transaction continues in the next page. The hub writes no part of that transaction to a
    target database until it has the whole transaction."""
    notes: Sequence[str] | None = None
    """Sentences about how the system is read. The hub's status shows them as information, and not as warnings. None
    keeps the value from the earlier pages."""


@dataclass(slots=True)
class Range:
    """What `read_range` returns: the records after one key, up to and including another."""

    end: Any  # the position of that key; None if the range goes on to the end
    checksum: str  # of exactly these records and their columns, from the same read
    events: list[Event] | None  # as a scan yields them; None if the checksum is the known one


@dataclass(slots=True)
class Request:
    """What `receive` gets: an HTTP request to `/hooks/<system>` or below."""

    method: str
    """The HTTP method."""
    path: str
    """The part of the URL's path after `/hooks/<system>/`, which is usually empty."""
    headers: Mapping[str, str]
    """The headers, by their names in lower case."""
    body: bytes
    """The body as bytes."""
    query: Mapping[str, str] = field(default_factory=dict)
    """The query's parameters."""
    compressed: bytes = b""
    """The body as it was sent, if the hub has decompressed it. The sender may have signed either this or `body`."""


@dataclass(slots=True)
class Receipt:
    """What `receive` returns: the events of a webhook, and the response to send once they are on disk."""

    events: list[Event] = field(default_factory=list)
    """The events of the webhook."""
    status: int = 200
    """The HTTP status of the response, which is sent once the events are on disk."""
    body: bytes = b""
    """The body of the response."""
    content_type: str = "text/plain"
    """The media type of the response."""
    poll: bool = False
    """Set it if the webhook did not have all the data. The hub then calls the connector's `poll` soon."""


@dataclass(slots=True)
class Transition:
    """The single change that a `Write` stands for, in a flow with `deliver = "changes"`."""

    kind: Literal["create", "update", "delete", "snapshot"]  # a snapshot is no change: a backfill has asked for it
    before: dict[str, Any] | None  # the record, as `Write.data` is; None for a creation, a snapshot and an erasure
    system: str = ""  # in which the change was made
    transaction: str = ""  # of that system, if it has any
    # If the connector `keeps_versions`: the record's changes before this one, oldest first.  Apply all of them or none.
    earlier: Sequence[Write] = ()


@dataclass(slots=True)
class Write:
    """A record to bring up to date in a system.  A batch has at most one for each key.

    A change of a record's key is a write of the new key and a deletion of the old one.  If the connector
    `renames_in_place`, it is a write with `previous` and without data, in a batch of only such writes, in which no key
    occurs twice:

    - Give the row that has the key `previous` the key `key_data`, and change nothing else.  If another row has that
      key, change nothing, and answer `rejected`.
    - If no row has `previous`, answer `ok`: the write is a repeat, or the system never had the record.
    - With `ok`, return the row that has `key_data` now, if there is one and the hub reads the system.

    The hub sorts out shifts and swaps.  For a swap it moves one row to a random key first, so `key_data` can differ
    from `key`.  An ordinary write of the record follows.
    """

    key: str
    """The record's key in the hub."""
    key_data: dict[str, Any]
    """That key under the system's field names, such as `{"sku": "A-1"}`. Its values are always text."""
    data: dict[str, Any]
    """All fields that the flow maps, with the system's field names and structure, and without the key. It is empty for
    a deletion."""
    changed: dict[str, Any]
    """The part of `data` that the system lacks. When you update an existing record, write only these fields."""
    deleted: bool = False
    """True if the record is to be deleted."""
    erase: bool = False
    """With `deleted`: also remove any history that the system keeps of the record."""
    ref: Any = None
    """The reference that you gave in `Event.ref`. If it is None, look the record up by its key. If the record does not
    exist, create it, provided that `Flow.creates` is set."""
    known: dict[str, Any] = field(default_factory=dict)
    """The values that the system last had in the fields of `changed`. Use them for a compare-and-set."""
    id: str = ""
    """An id that stays the same when the hub repeats this write. A write with other content has another id."""
    version: int = 0
    """Grows with every change of the record, and is below 2**63."""
    time: float = 0
    """The time of the change in its source, in seconds since 1970."""
    correlation: str = ""
    """The correlation id of the change in its source."""
    traceparent: str = ""
    """The W3C trace context to send with the write. It is empty unless the write is traced."""
    tracestate: str = ""
    """The `tracestate` header that belongs to `traceparent`."""
    forced: bool = False
    """True if the write repairs a target from which the hub takes no changes. Apply the write even if the target has a
    higher version of the record."""
    previous: dict[str, Any] | None = None
    """Set only if the connector's `renames_in_place` returns True. The write then changes a row's key from `previous`
    to `key_data`, and must change nothing else. Answer `rejected` if another row already has the new key. Answer `ok`
    if no row has the old key. A batch never mixes key changes with other writes."""
    transition: Transition | None = None
    """Set only in a flow with `deliver = "changes"`, which delivers each single change. It is a `Transition`. That
    object has the `kind` of the change, and the record as it was `before` the change. It also has the `system` and
    `transaction` in which the change was made. The kinds are `create`, `update`, `delete` and `snapshot`. `data` is
    then the record just after that change, and the order of the writes matters."""
    only_new: bool = False  # if a row has the key, change nothing and answer `stale`, without an event
    is_first: bool = False  # of a one-way flow with a `map`: the system has confirmed no write of this record yet
    is_new: bool = False
    """A hint that the system probably has no row with the key, so a plain insert may be tried first. If the row does
    exist, the outcome must be the same as without the hint."""
    wants_event: bool = True  # False: if it inserts the row, its result needs no event, since the echo will show it
    only_existing: bool = False  # if no row has the key, insert none and answer `stale`, without an event
    # These two are for an update in a database that the hub also reads.  Each names some columns of `changed`.
    # By column, the value that the write replaces.  Leave a column alone that has another; see `Result.left_alone`.
    expected: dict[str, Any] | None = None
    # By column, the amount to add to a counter in place of setting it.  NULL counts as 0.
    increments: dict[str, Any] | None = None

    @property
    def record(self) -> dict[str, Any]:
        """The key and all mapped fields as one object, from which to create a missing record."""
        if self.data.keys().isdisjoint(self.key_data):
            return self.key_data | self.data
        return with_key(self.key_data, self.data)


@dataclass(slots=True)
class Result:
    """What became of one `Write`."""

    status: Literal["ok", "retry", "rejected", "stale"] = "ok"
    """`"ok"` if the write was applied, or there was nothing to do. `"retry"` to try it again, up to `Flow.attempts`
    times. `"rejected"` if it will never succeed as it is, which makes it a dead letter. `"stale"` if a compare-and-set
    has failed, so that all or part of it was not applied, and the hub decides again from `event`. See
    docs/guide/connectors.md#writing."""
    reason: str = ""
    """Why the write failed. The dead letter shows this text."""
    event: Event | None = None
    """The record as the system has it now. In a two-way flow, it tells the hub which values the system has actually
    stored, and their version."""
    retry_after: float = 0
    """The minimum number of seconds before the next attempt."""
    curable: bool = False
    """Set it with `"rejected"` if the same write can succeed later, for example once a missing parent row exists or a
    unique value is free. The write becomes a dead letter, which the hub keeps retrying."""
    overtaken: bool = False
    """`"stale"` normally means that a compare-and-set has failed, so the hub computes the write again. Set `overtaken`
    with `"stale"` if the whole write was in fact applied, and `event` shows a later change. Otherwise, if the write
    added an amount to a stock level, the hub would add that amount a second time."""
    # With `stale` and an `event`: the columns that did not have their `Write.expected` values.  The rest was applied.
    left_alone: Sequence[str] = ()
    # The write had `increments` or `expected`, and stays applied even if the transaction around it is undone.
    is_committed: bool = False
    # With `rejected`: a CHECK constraint or the range of a number's type does not allow a value.
    is_out_of_bounds: bool = False
    # With `stale`: the columns whose texts in `event` cannot be the system's forms of those in the write.
    edited: Sequence[str] = ()

    @property
    def is_written(self) -> bool:
        """Return whether the write was applied, apart from the columns that were `left_alone`."""
        return self.status == "ok" or bool(self.left_alone)


@dataclass(slots=True)
class Problem:
    """A finding of `validate` or `check`, which `crdtsync hub check` prints with its file and line."""

    message: str
    """What is wrong, and what to do."""
    flow: Flow | None = None
    """The flow that has the problem, or None if the problem concerns the whole system."""
    key: str = ""
    """The key in the hub file that the problem concerns."""
    warning: bool = False
    """True if the problem does not keep the hub from working."""
