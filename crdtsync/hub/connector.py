"""The interface between the hub and an outside system.

A connector translates and nothing else.  Deduplication, checkpoints, retries, the circuit breaker, rate limits, dead
letters and metrics are the hub's.  A connector overrides the methods that its system can support:

| method       | role                                                                              |
|--------------|-----------------------------------------------------------------------------------|
| `stream`     | follow a log or a queue without end                                               |
| `poll`       | read what changed since the last pass; called every `poll_interval` and on demand |
| `receive`    | verify and translate a webhook                                                    |
| `scan`       | read all records of a flow, for backfill and verification                         |
| `read_range` | read a range of keys unless its checksum is known, which makes verification cheap |
| `fetch`      | read single records again                                                         |
| `write`      | apply a batch and report on each item                                             |
| `data_epoch` | tell when a target has lost its data                                              |
| `identity`   | tell which system answers at the address; `leave_mark` helps to recognise it      |
| `look_up`    | read the rows that writes would destroy; `put_back` restores them                 |

`complete_webhooks` can read what a webhook leaves open, before the hub applies it.

A database also has `catalogue`, which describes and creates tables, and `transaction`, which joins writes.

Methods block.  The hub makes one instance for each of its tasks, so a connector needs no locks.  After an exception
it closes the instance, waits, makes a new one and resumes at the last stored position.  Every call to the system needs
a timeout.

Values are None, bool, int, float, str, bytes, Decimal, date, time, datetime, timedelta, UUID, and lists and dicts of
those.  So are positions and references, which the hub stores and hands back unchanged.  `kit/connector_faults.py`
has the checks of what a connector returns.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar, TypeVar

from crdtsync.hub.kit.catalogue import Catalogue
from crdtsync.hub.kit.errors import BrokenReference, TransactionRefused, Unavailable
from crdtsync.hub.kit.identities import Identity, Mark
from crdtsync.hub.kit.messages import (
    Backlog,
    Event,
    Gap,
    Page,
    Problem,
    Range,
    Receipt,
    Request,
    Result,
    Transition,
    Write,
)
from crdtsync.hub.kit.triggers import Triggers
from crdtsync.hub.kit.whole_rows import CascadedRows, WholeRow
from crdtsync.hub.spec import Flow, System, Table
from crdtsync.support.clock import SYSTEM_CLOCK, Clock

if TYPE_CHECKING:
    from crdtsync.hub.kit.terms import Term

# A connector gets all types of its methods from this module.
__all__ = [
    "IDLE_SECONDS", "Backlog", "BrokenReference", "CascadedRows", "Catalogue", "Connector", "Event", "Flow", "Gap",
    "Identity", "Mark", "Notes", "Page", "Problem", "Range", "Receipt", "Request", "Result", "System", "Table",
    "TransactionRefused", "Transition", "Triggers", "Unavailable", "WholeRow", "Write",
]  # fmt: skip

T = TypeVar("T")
IDLE_SECONDS = 0.25  # `stream` yields a page at least this often, so that the hub can pause or stop it


class Notes:
    """Small values that all instances of a system's connector share.  The hub keeps them across restarts.

    A crash can lose those since the last `sync`.  Outside a hub, each instance has its own.
    """

    def __init__(self) -> None:
        self._values: dict[str, Any] = {}
        self._objects: dict[str, Any] = {}

    def get(self, name: str) -> Any:
        """None if there is no such note."""
        return self._values.get(name)

    def put(self, name: str, value: Any) -> None:
        """None removes the note."""
        self._values[name] = value

    def sync(self) -> None:
        """Wait until the notes are on disk, in a cluster also on a standby's.  Raises Unavailable."""

    def shared(self, name: str, make: Callable[[], T]) -> T:
        """One object for all instances on this node, such as a request budget.  It is not stored, and needs a lock."""
        found: T = self._objects[name] if name in self._objects else self._objects.setdefault(name, make())
        return found


class Connector:
    """Base of all connectors.  docs/guide/connectors.md builds one.

    A system's `type` names it as "module:Class", or by its entry point in the group `crdtsync.connectors`.
    """

    # Its keys in `[systems.NAME]` and in `[[flows]]`.  Raise ValueError in `__post_init__` to refuse a combination.
    # The values of keys with "secret", "password", "token" or "key" in their name, and passwords in URLs, are redacted.
    Settings: ClassVar[type[Table]] = Table
    Options: ClassVar[type[Table]] = Table

    coarse_versions: ClassVar[bool] = False  # two states of a record can share a version, as with whole seconds
    never_reuses_refs: ClassVar[bool] = False  # so a read with the `ref` and version of a deletion was made before it
    marks_own_writes: ClassVar[bool] = False  # `stream` reports the hub's writes too, in order and with `Event.own`
    counts_deliveries: ClassVar[bool] = False  # the system drops a message that `stream` takes and returns too often
    scans_cheaply: ClassVar[bool] = False  # reading it all costs no quota, so it is verified often and without pauses
    serves_partitions: ClassVar[bool] = False  # several processes may scan and write one flow, each for other keys
    has_json_null: ClassVar[bool] = False  # it tells JSON's null from NULL; see `crdtsync.hub.kit.json_null`
    is_shop: ClassVar[bool] = False  # it has the resources of the order cycle; see docs/guide/hub-orders.md
    overwrites_levels: ClassVar[bool] = False  # without compare-and-set, so a write can erase a sale of that moment
    keeps_only_copies: ClassVar[bool] = False  # like a cache or an index: nobody adds to the records that it gets

    # Returns the position of the system's stream as the hub has stored it, or None.  The hub sets it on each instance.
    stream_position: Callable[[], Any] = staticmethod(lambda: None)
    # Returns a time, by `time.time`: the pages that the hub had stored by then have reached every node that could take
    # the system over.  Infinity if there is none.  A system that `marks_own_writes` should keep its log of later pages.
    replicated_until: Callable[[], float] = staticmethod(lambda: math.inf)
    # With `has_json_null`: whether the events of a flow may have `JSON_NULL`.  The hub sets it too.
    keeps_json_null: Callable[[Flow], bool] = staticmethod(lambda _: False)
    # Returns whether release 0.2 may still take over, as during a cluster's upgrade.  It has to read the positions.
    may_roll_back: Callable[[], bool] = staticmethod(lambda: False)
    # Returns whether the hub has a record with this key in a flow's entity.  Outside a hub, it may have any.
    has_record: Callable[[Flow, str], bool] = staticmethod(lambda flow, key: True)
    # With `has_own_ids`: returns the key and the values of each record that the hub has in a flow's entity.  It raises
    # Unavailable until the other systems have been read.  None outside a hub.
    existing_records: Callable[[Flow], Iterable[tuple[str, dict[str, Any]]]] | None = None
    # This node's time in the role for which the instance works, with its fencing token.  None outside a running hub.
    term: Term | None = None
    clock: Clock = SYSTEM_CLOCK  # that of the hub, which is virtual in the simulator

    def __init__(self, system: System, flows: Sequence[Flow], folder: Path) -> None:
        """Must not connect; do that on first use.  Relative paths in the settings start at `folder`."""
        self.system, self.flows, self.folder = system, flows, folder
        self.settings: Any = system.settings
        self.stored_notes = Notes()  # the hub replaces it once the instance is made

    @classmethod
    def defaults(cls, flow: Mapping[str, Any]) -> dict[str, Any]:
        """Values for the keys that a `[[flows]]` table leaves out.  A `movements` table is merged key by key."""
        return {}

    @classmethod
    def renames_in_place(cls, flow: Flow) -> bool:
        """Whether `write` changes a key in place; see `Write`.  The system's events must then show changes of keys."""
        return False

    @classmethod
    def keeps_versions(cls, flow: Flow) -> bool:
        """Whether the target of a flow with `deliver = "changes"` has each record's versions, and ignores repeats.

        A write then brings `Transition.earlier` along, the flow begins with a snapshot of each record, and it is
        verified: `scan` returns the present versions, and a repair is a snapshot, or a deletion of that kind.
        """
        return False

    @classmethod
    def has_own_ids(cls, flow: Flow) -> bool:
        """With `Flow.has_local_ids`: whether the connector itself gives the system's id 7 the key `<system>-7`."""
        return False

    def validate(self) -> list[Problem]:
        """Mistakes in the flows that show without a connection.  The hub does not start with any but warnings."""
        return []

    def check(self) -> list[Problem]:
        """Connect, and test permissions and the flows' resources.  Changes nothing.  May raise Unavailable."""
        return []

    def seen_by_check(self) -> list[tuple[Flow, str]]:
        """After `check`: sentences about what it has found for some flows, which `hub check` prints."""
        return []

    def check_fence(self) -> list[Problem]:
        """Like `check`, for a hub with leases: whether the connector can keep earlier terms out of the system."""
        return []

    @classmethod
    def takes_packed_writes(cls, flow: Flow) -> bool:
        """For built-in connectors: whether `write` mostly needs no decoded fields.  See `crdtsync.hub.kit.packed`."""
        return False

    def can(self, method: str) -> bool:
        """Whether this instance supports a method.  Override it where that depends on the settings."""
        return getattr(type(self), method) is not getattr(Connector, method)

    def lists_records(self, flow: Flow) -> bool:
        """Whether a record that `scan` does not return is absent from the system.  Only then is the flow verified.

        Override it where `scan` replays past events or sees only a part: the hub would delete the rest.  If that shows
        only once connected, as when permissions hide rows, raise Unavailable in `scan`.
        """
        return self.can("scan")

    def proves_absence(self, flow: Flow) -> bool:
        """False if `scan` probably lists all records, but nothing says so.  A person then confirms every deletion."""
        return True

    def page_pause(self) -> float | None:
        """Unless it `scans_cheaply`: the seconds between two pages of a regular verification.  None stands for 10."""
        return None

    def records_expire(self, flow: Flow) -> bool:
        """Whether the system drops or hides records by design, as a cache does.  May connect.

        Missing ones are then no drift, and no deletions in a source.
        """
        return False

    def data_epoch(self, flow: Flow) -> str:
        """A text that changes when a target may have lost or replaced its data, which starts a verification.

        The hub asks every few seconds, so it has to be cheap.  It must not change with ordinary writes.
        """
        raise NotImplementedError

    def identity(self) -> Identity:
        """Who answers at the address.  The hub asks at every connection, so it has to be cheap.  Changes nothing."""
        raise NotImplementedError

    def leave_mark(self, mark: Mark) -> bool:
        """Store a mark apart from the flows' records, in place of that of the same hub and system.

        Returns False if the connector may not, as with a role that can only read.
        """
        raise NotImplementedError

    def lag(self) -> float:
        """Seconds that may pass before `poll` shows an order that has already changed a stock level.  Must not connect.

        The hub waits this long before it acts on a level that it cannot explain.
        """
        return 0

    def stream(self, position: Any) -> Iterator[Page]:
        """Follow the changes of all inbound flows from a stored position, or None at the first start.

        Yield the first page, which may be empty, once no later change can be missed: backfills wait for it.  When idle,
        yield an empty page every `IDLE_SECONDS`.  The hub resumes the generator only after a page is on disk, so
        acknowledge a page to the system right after its `yield`.  `Page.acknowledges` can spare that wait.
        """
        raise NotImplementedError

    def poll(self, position: Any) -> Iterator[Page]:
        """One pass over what changed since a stored position, for all inbound flows.

        With None, a connector that has `scan` only yields the present position, because a backfill follows.
        """
        raise NotImplementedError

    def receive(self, request: Request) -> Receipt:
        """Verify and translate a webhook.  It runs on the server's event loop, so it must not do I/O."""
        raise NotImplementedError

    def complete_webhooks(self, events: list[Event]) -> list[Event]:
        """The events of stored webhooks, just before they are applied.  Unlike `receive`, it may read the system.

        Override it to replace or drop events that a webhook leaves in doubt.  If it raises Unavailable, they wait.
        """
        return events

    def scan(self, flow: Flow, position: Any) -> Iterator[Page]:
        """All records of a flow's resource, in bounded memory, from a stored position or None."""
        raise NotImplementedError

    def read_range(self, flow: Flow, after: Any, until: Any, known: str) -> Range:
        """The records after one position and up to another, in any fixed order.  None stands for the start and the end.

        If the checksum of all of them is `known`, return no events.  Otherwise return at most a page of them: a range
        that is cut short ends at its last record.  Raise NotImplementedError to have the flow verified by `scan`.
        """
        raise NotImplementedError

    def fetch(self, flow: Flow, refs: Sequence[Any]) -> list[Event]:
        """The present state of the records with these references; a deletion for each one that is gone."""
        raise NotImplementedError

    def write(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        """Apply a batch and return one result for each item, in order.  A repeat must be harmless.

        Raise Unavailable if the system as a whole fails, and report what is wrong with one item in its result.
        """
        raise NotImplementedError

    def emails(self, flow: Flow, writes: Sequence[Write]) -> list[str]:
        """For `hub plan`: the kind of each email to a customer that `write` would cause now.  It changes nothing.

        The kinds are "account", "shipment", "completion", "note", "cancellation" and "refund".  One in doubt counts.
        """
        return []

    def look_up(self, flow: Flow, writes: Sequence[Write]) -> list[WholeRow | None]:
        """For each write, the row that it would change or delete, or None.  It changes and locks nothing.

        Within `transaction` it sees the earlier writes.  Raise NotImplementedError for a flow that destroys nothing,
        such as one that only appends.
        """
        raise NotImplementedError

    def cascaded_rows(self, flow: Flow, writes: Sequence[Write]) -> Iterator[CascadedRows]:
        """The rows that `look_up` counts in the cascades of these deletions, parents first, in bounded memory."""
        raise NotImplementedError

    def put_back(self, flow: Flow, contents: Sequence[Any]) -> list[Result]:
        """Make rows what they were, from the `content` of `WholeRow` and `CascadedRows`, in the order given.

        A repeat must be harmless.  The system's events show these changes like anybody else's.
        """
        raise NotImplementedError

    def part_of(self, content: Any, names: Sequence[str], *, if_blank: bool) -> Any:
        """The `content` of a `WholeRow`, for `put_back` to change only these keys of its `data` in a row that exists.

        `if_blank`: only those that have no value or their default.  The result is `stale` if any has another.
        """
        raise NotImplementedError

    def delete_old_files(self, flow: Flow) -> None:
        """Delete the files that keep a flow's replaced rows, and change no present row.

        The hub calls it for a derived entity, once it has delivered the effects of an erasure in one of its sources.
        """
        raise NotImplementedError

    def count(self, flow: Flow, at_most: int) -> int:
        """The number of rows in a flow's resource, whatever its `where`.  It may stop counting at `at_most`."""
        raise NotImplementedError

    def estimate(self, flow: Flow) -> int:
        """Roughly how many records a scan would yield.  Raise NotImplementedError if it is costly to tell."""
        raise NotImplementedError

    def transaction(self) -> AbstractContextManager[None]:
        """The calls of `write` within it take effect together at its end, or not at all if it ends with an exception.

        An item that is refused must not undo the others.  Where that cannot be helped, raise TransactionRefused, in
        `write` or at the end.  A system that has this gets one writer for all its flows.  It is not nested.
        """
        raise NotImplementedError

    def deferring(self) -> AbstractContextManager[None]:
        """Within a `transaction`, for rows that need each other: a write may refer to a row that a later one creates.

        The foreign keys are checked at its end, which raises BrokenReference, or else at the commit.  An exception
        undoes the writes within it, and no others.
        """
        raise NotImplementedError

    def catalogue(self) -> Catalogue:
        """The tables of a database.  Their foreign keys order the writes."""
        raise NotImplementedError

    def triggers(self) -> Triggers:
        """The triggers of a database, which the hub guards so that their effects happen once.

        Only the built-in databases are asked, so another connector may use the name for something else.
        """
        raise NotImplementedError

    def close(self) -> None:
        """Release connections.  It is also called after a failure, and on an instance that was never used."""
