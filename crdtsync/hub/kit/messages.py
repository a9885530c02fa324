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

    resource: str  # selects the flows; a flow without a resource takes every event of its system
    data: dict[str, Any]  # in the system's own shape.  An absent key was "not sent", which is not the same as None
    deleted: bool = False  # then `data` needs only the key, or nothing if `aliases` identifies the record
    id: str = ""  # the same for every delivery of this event.  Leave it empty where `version` makes a repeat harmless
    time: float | None = None  # of the change, in seconds since 1970.  Default: when it arrived
    version: int | float | None = None  # orders the events of one record in this system.  Default: `time`
    current: bool = False  # read from the system just now, so it follows every other event with the same version
    own: bool = False  # the hub's own write, where the system can tell (see `Connector.marks_own_writes`)
    ref: Any = None  # the system's address of the record, handed back in `Write.ref` and to `fetch`
    # The system's own ids for the record.  The first is its identity: a record that appears with a new key under it
    # is renamed.  An event whose data has no key applies to all records seen under its first alias, unless
    # that has a scope from `alias_scopes.py`.
    aliases: Sequence[str] = ()
    # The old key columns, if the change may have altered the key.  Each is None for a new row whose key another row may
    # still have, because keys are unique only at commit.
    previous: dict[str, Any] | None = None
    correlation: str = ""  # default: `id`, or a new one
    type: str = ""  # the system's name for the event, for the event log
    erase: bool = False  # a request to forget the person: the hub erases the record everywhere
    error: str = ""  # why the event cannot be read.  It is quarantined with `data`, and the others go on
    traceparent: str = ""  # the W3C trace context that came with the event, if any
    tracestate: str = ""
    transaction: str = ""  # the same for all events of one transaction of the system; the change log keeps it
    replaces: bool = False  # with `previous`: no two rows ever share a key, so any other row that had this one is gone
    shares_key: bool = False  # other rows may have the same key, so one that the flow leaves out changes no record
    # By column, what counters with `start = "shared"` had before this update.  None if the log does not say.
    old: dict[str, Any] | None = None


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
    position: Any = None  # stored atomically with the events' effects; None keeps the stored position
    total: int | None = None  # of a scan: roughly how many records it has in all
    rescan: bool = False  # changes were lost, so the hub backfills the system's flows again
    gaps: Sequence[Gap] = ()  # stored with the position.  With these, `rescan` backfills only what cannot be verified
    backlog: Backlog | None = None  # a stream that reports none is taken to have caught up when it yields an empty page
    # By name, the flows that cannot be read now, with what to do about it.  The others go on.  None: as before.  Report
    # a gap when a flow can be read again.
    blocked: Mapping[str, str] | None = None
    # False: the stream acknowledges nothing to the system after this page, so the hub need not wait for the disk.  The
    # next page that has True waits for both.
    acknowledges: bool = True
    unfinished: bool = False  # its last transaction goes on.  Databases get none of that until a page ends without this
    notes: Sequence[str] | None = None  # for the status, about how the system is read.  None: as before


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
    path: str  # the rest after `/hooks/<system>/`, usually empty
    headers: Mapping[str, str]  # names in lower case
    body: bytes
    query: Mapping[str, str] = field(default_factory=dict)
    compressed: bytes = b""  # the body as it was sent, if the hub has unpacked it.  A signature may cover either


@dataclass(slots=True)
class Receipt:
    """What `receive` returns: the events of a webhook, and the response to send once they are on disk."""

    events: list[Event] = field(default_factory=list)
    status: int = 200
    body: bytes = b""
    content_type: str = "text/plain"
    poll: bool = False  # the webhook was incomplete, so the hub calls `poll` soon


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
    key_data: dict[str, Any]  # the key in the system's shape, such as {"sku": "A-1"}.  Its values are text
    data: dict[str, Any]  # all mapped fields in the system's shape, without the key; empty for a deletion
    changed: dict[str, Any]  # the part of `data` that the system lacks.  Update only this; create from `record`
    deleted: bool = False
    erase: bool = False  # a deletion that must also remove any history of the record
    ref: Any = None  # None: look the record up by its key, and create it if it is absent and `Flow.creates` is set
    known: dict[str, Any] = field(default_factory=dict)  # what the system last had for `changed`, for compare-and-set
    id: str = ""  # stays the same when this very write is repeated, and changes with its content
    version: int = 0  # grows with every change of the record; below 2**63
    time: float = 0  # of the change in its source, in seconds since 1970
    correlation: str = ""
    traceparent: str = ""  # the W3C trace context to send with it; empty unless it is traced
    tracestate: str = ""
    forced: bool = False  # a repair of a target that is only written: apply it whatever version the target has
    previous: dict[str, Any] | None = None  # the key that the row has now, in the shape of `key_data`
    transition: Transition | None = None  # then `data` is the record just after that change, and the order matters
    only_new: bool = False  # if a row has the key, change nothing and answer `stale`, without an event
    is_first: bool = False  # of a one-way flow with a `map`: the system has confirmed no write of this record yet
    # The system probably has no row with the key, as in a first copy, so a plain insert may be tried first.  It is only
    # a hint: if there is a row, the write has to end as it would without it.
    is_new: bool = False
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
    """What became of one `Write`.

    `ok`: applied, or there was nothing to do.  `retry`: try this item again, up to `Flow.attempts` times.  `rejected`:
    it will never succeed as it is, and becomes a dead letter.  `stale`: a compare-and-set failed, so all or part of the
    write was not applied; the hub decides again from `event`.
    """

    status: Literal["ok", "retry", "rejected", "stale"] = "ok"
    reason: str = ""
    event: Event | None = None  # the record as the system has it now.  Two-way flows learn stored forms from it
    retry_after: float = 0
    # With `rejected`: it can succeed without a change of the record, as with a missing parent, so the hub keeps trying.
    curable: bool = False
    # With `stale`: all of the write was applied, and `event` shows a later change.  Otherwise the hub would add what it
    # has added to a stock level again.
    overtaken: bool = False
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

    message: str  # what is wrong, and what to do
    flow: Flow | None = None  # None: it is about the system
    key: str = ""  # the key in the hub file that it is about
    warning: bool = False
