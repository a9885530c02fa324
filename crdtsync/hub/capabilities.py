"""What a connector can do with its system: one protocol for each capability.

A connector names its capabilities after `Connector`, in any order:

    class Stockroom(Connector, CanPoll, CanScan, CanWrite): ...

It has to implement the first method of each.  The others are optional, and `kit/defaults.py` has their defaults.

Naming a capability checks the class when it is defined.  The hub itself asks `Connector.can`, because support can
depend on the settings, so it also uses the methods of a connector that names none.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Any, Protocol

from crdtsync.hub.kit.catalogue import Catalogue
from crdtsync.hub.kit.defaults import Defaults
from crdtsync.hub.kit.delivery_numbers import DeliveryNumbers
from crdtsync.hub.kit.gauges import Gauge
from crdtsync.hub.kit.hub_objects import HubObject, Use
from crdtsync.hub.kit.identities import Identity, Mark
from crdtsync.hub.kit.messages import Event, Page, Problem, Range, Receipt, Request, Result, Write
from crdtsync.hub.kit.row_locks import Holders, RowLocks
from crdtsync.hub.kit.single_requests import SingleRequest
from crdtsync.hub.kit.triggers import Triggers
from crdtsync.hub.kit.whole_rows import CascadedRows, WholeRow
from crdtsync.hub.spec import Flow


class Capability(Protocol):
    """The base of the capabilities.  It refuses a class that names one and lacks its required method."""

    def __init_subclass__(cls, **keywords: Any) -> None:
        super().__init_subclass__(**keywords)
        if issubclass(cls, Defaults):
            _check_order(cls)
            _check_methods(cls)


def _check_order(connector: type) -> None:
    for base in connector.__mro__[: connector.__mro__.index(Defaults)]:
        if Capability in base.__bases__:
            raise TypeError(
                f"{connector.__name__} has {base.__name__} before Connector, which hides the defaults of its methods. "
                "Put Connector first."
            )


def _check_methods(connector: type) -> None:
    """Python does not report a missing abstract method here, since the connector inherits a default for it."""
    named: list[Any] = [base for base in connector.__bases__ if Capability in base.__bases__]
    for capability in named:
        for method in capability.__abstractmethods__:
            if next(base for base in connector.__mro__ if method in vars(base)) is Defaults:
                raise TypeError(
                    f"{connector.__name__} names {capability.__name__}, but has no method `{method}`. "
                    f"Add the method, or remove {capability.__name__}."
                )


class CanStream(Capability, Protocol):
    """The system has a log or a queue, which the hub follows without end."""

    @abstractmethod
    def stream(self, position: Any) -> Iterator[Page]:
        """Yields the changes of all inbound flows, one `Page` after another, and never ends.

        `position` is the stored position, or None at the first start. The hub starts its backfills only after the first
        page, so that no change is lost between the backfill and the stream. So yield that page, even if it is empty, as
        soon as you are sure to receive all later changes. When idle, yield an empty page every `IDLE_SECONDS` (0.25).
        The hub resumes the generator only after a page is on disk, so acknowledge a page to the system right after its
        `yield`.
        """

    def retained_log(self) -> Gauge | None:
        """How many bytes of log the system keeps for the hub, as a gauge of the kind `slot`.  Raises Unavailable."""


class CanPoll(Capability, Protocol):
    """The system can list what has changed.  The hub asks every `poll_interval`, and on demand."""

    @abstractmethod
    def poll(self, position: Any) -> Iterator[Page]:
        """Yields pages with everything that has changed in the inbound flows since `position`, and then ends.

        At the first start, `position` is None. If the connector has `scan`, it should then yield only the present
        position, because the hub reads the existing records with `scan`.
        """

    def lag(self) -> float:
        """Seconds that may pass before `poll` shows an order that has already changed a stock level.  Must not connect.

        The hub waits this long before it acts on a level that it cannot explain.
        """


class CanReceive(Capability, Protocol):
    """The system sends webhooks."""

    @abstractmethod
    def receive(self, request: Request) -> Receipt:
        """Verifies and translates a request to `/hooks/<system>`, and returns a `Receipt`.

        It runs on the server's event loop, so it must not do I/O.
        """

    def complete_webhooks(self, events: list[Event]) -> list[Event]:
        """The events of stored webhooks, just before they are applied.  Unlike `receive`, it may read the system.

        Override it to replace or drop events that a webhook leaves in doubt.  If it raises Unavailable, they wait.
        """


class CanScan(Capability, Protocol):
    """The system can list all records, for backfills and verification."""

    @abstractmethod
    def scan(self, flow: Flow, position: Any) -> Iterator[Page]:
        """Yields pages with all records of the flow's resource, without holding them all in memory.

        `position` is where to resume an interrupted scan, or None to start from the beginning.
        """

    def estimate(self, flow: Flow) -> int:
        """Roughly how many records a scan would yield, so that the hub can show the progress of the first backfill.

        Raise `NotImplementedError` if it is costly to tell.
        """

    def read_range(self, flow: Flow, after: Any, until: Any, known: str) -> Range:
        """Lets the hub verify a flow by checksums.

        Returns a `Range` with the records after the position `after`, up to and including the position `until`. The
        records can be in any fixed order. None as `after` means the start, and None as `until` means the end. `known`
        is the checksum that the hub already has for this range. Raise `NotImplementedError` to have the flow verified
        by `scan` instead. If the checksum is still `known`, return no events. Otherwise return at most a page of them.
        A range that is cut short ends at its last record.
        """

    def lists_records(self, flow: Flow) -> bool:
        """Whether `scan` returns all records that the system has, so that the hub may take any other record as deleted.

        Only then can the flow be verified, or compared with `hub reconcile`. Override it if `scan` replays past events
        or sees only a part. If that shows only once connected, as when permissions hide rows, raise `Unavailable` in
        `scan`.
        """

    def proves_absence(self, flow: Flow) -> bool:
        """Return False if `scan` probably returns all records, but the system does not guarantee it.

        When verification finds a record missing, a person then has to confirm the deletion.
        """

    def doubt_about_login(self, flow: Flow) -> str:
        """Return a reason if the records that `scan` lacked may only be hidden from an expired login, or else "".

        A person then has to confirm the deletions, and sees the reason. It may raise `Unavailable`.
        """

    def page_pause(self) -> float | None:
        """Unless it `scans_cheaply`: the seconds between two pages of a regular verification.  None stands for 10."""


class CanFetch(Capability, Protocol):
    """The system can read single records again."""

    @abstractmethod
    def fetch(self, flow: Flow, refs: Sequence[Any]) -> list[Event]:
        """Reads the records with these references again.

        Returns an `Event` with each record's present state, or with its deletion if it is gone.
        """


class CanWrite(Capability, Protocol):
    """The system can be changed."""

    @abstractmethod
    def write(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        """Applies a batch, and returns one `Result` for each `Write`, in order.

        Applying the same batch twice must be harmless. Raise `Unavailable` if the system as a whole fails, and report
        what is wrong with one write in its result.
        """

    @classmethod
    def renames_in_place(cls, flow: Flow) -> bool:
        """A class method.

        Whether `write` can change the key of an existing row; see `Write.previous`. If it cannot, the hub changes a key
        by writing the record under the new key and deleting the old one. If it can, the system's events must show
        changes of keys.
        """

    @classmethod
    def keeps_versions(cls, flow: Flow) -> bool:
        """Whether the target of a flow with `deliver = "changes"` has each record's versions, and ignores repeats.

        A write then brings `Transition.earlier` along, the flow begins with a snapshot of each record, and it is
        verified: `scan` returns the present versions, and a repair is a snapshot, or a deletion of that kind.
        """

    @classmethod
    def takes_packed_writes(cls, flow: Flow) -> bool:
        """For built-in connectors: whether `write` mostly needs no decoded fields.  See `crdtsync.hub.kit.packed`."""

    def records_expire(self, flow: Flow) -> bool:
        """Whether a target drops records by design, as a cache does.

        Verification then does not report missing records as differences. Nor do they count as deletions in a source.
        The method may connect.
        """

    def data_epoch(self, flow: Flow) -> str:
        """Returns a text that changes when a target may have lost its data.

        Ordinary writes must not change it. The hub asks every two seconds, and starts a verification when the text has
        changed. So the call must be cheap.
        """

    def emails(self, flow: Flow, writes: Sequence[Write]) -> list[str]:
        """For `hub plan`: the kind of each email to a customer that `write` would cause now.  It changes nothing.

        The kinds are "account", "shipment", "completion", "note", "cancellation" and "refund".  One in doubt counts.
        """

    def delete_old_files(self, flow: Flow) -> None:
        """Delete the files that keep a flow's replaced rows, and change no present row.

        The hub calls it for a derived entity, once it has delivered the effects of an erasure in one of its sources.
        """


class CanIdentify(Capability, Protocol):
    """The system can say who it is, so that the hub does not take another one for it."""

    @abstractmethod
    def identity(self) -> Identity:
        """Returns the `Identity` of the system that answers at the configured address.

        The hub asks each time it connects, so the call must be cheap. It changes nothing.
        """

    def leave_mark(self, mark: Mark) -> bool:
        """Stores a `Mark`.

        By this small entry, the hub later recognises the system. Keep it separate from the flows' records. It replaces
        any earlier mark that has the same `hub` and `system`. Return False if the connector is not allowed to store it.
        """

    def postpones_mark(self, *, is_stopping: bool) -> bool:
        """Whether renewing the mark now would disturb the system's users.  Unless the hub stops, it soon asks again."""


class CanLookUp(Capability, Protocol):
    """The system can read the rows that writes would destroy, so that the hub can count, save and restore them."""

    @abstractmethod
    def look_up(self, flow: Flow, writes: Sequence[Write]) -> list[WholeRow | None]:
        """Returns for each write the `WholeRow` that the write would change or delete, or None if there is no such row.

        The hub saves these rows so that it can restore them. Raise `NotImplementedError` for a flow that never
        overwrites or deletes, such as one that only appends. The method changes and locks nothing, and within
        `transaction` it sees the earlier writes.
        """

    def put_back(self, flow: Flow, contents: Sequence[Any]) -> list[Result]:
        """Restores saved rows in order, and returns a `Result` for each.

        Each item of `contents` is the `content` of a `WholeRow` or a `CascadedRows`. Restoring a row twice must be
        harmless. The system's events show these changes like anybody else's.
        """

    def cascaded_rows(self, flow: Flow, writes: Sequence[Write]) -> Iterator[CascadedRows]:
        """`writes` are deletions.

        Yields the other rows that foreign keys would delete or change along with them, as `CascadedRows`. Yield parent
        rows before their children, and do not hold all rows in memory.
        """

    def referring_rows(
        self, flow: Flow, writes: Sequence[Write], child: Flow, columns: Mapping[str, str]
    ) -> Iterator[tuple[str, dict[str, Any]]]:
        """Yields the rows of the flow `child` that refer to the rows of `writes`.

        Each is a pair of the write's key and the row's data, as a scan has it. `columns` maps each column of the
        foreign key to the column that it refers to.
        """

    def part_of(self, content: Any, names: Sequence[str], *, if_blank: bool) -> Any:
        """Takes the `content` of a saved row, and returns a reduced version of it.

        Given that version, `put_back` restores only the columns in `names`, and only if the row exists. With
        `if_blank`, it restores a column only if the column is now empty or has its default value. If a column has
        another value, the result is `stale`.
        """

    def count(self, flow: Flow, at_most: int) -> int:
        """The number of rows in the flow's resource, including those that the flow's `where` filters out.

        You may stop counting at `at_most`.
        """


class CanTransact(Capability, Protocol):
    """The system can apply several writes together."""

    @abstractmethod
    def transaction(self) -> AbstractContextManager[None]:
        """A context manager.

        The calls of `write` within it take effect together at its end, or not at all. If the system refuses one
        `Write`, that must not undo the others. Where that cannot be helped, raise `TransactionRefused`, in `write` or
        at the end. Transactions are not nested, and a system that has them gets one writer for all its flows.
        """

    def deferring(self) -> AbstractContextManager[None]:
        """A context manager that is used inside a `transaction`, for rows that refer to each other.

        Foreign keys are not checked until the end of this block, or until the commit. An exception undoes only the
        writes inside this block. A check that fails at the end of the block raises `BrokenReference`.
        """

    def lock_holders(self, held: RowLocks, seconds: float) -> Holders:
        """Return who has held a row for at least so long.  If `held` names no row, any lock of its table counts."""

    def lock_rows(self, wanted: Sequence[RowLocks], *, queues: bool, insists: bool) -> None:
        """Within a `transaction`, lock the rows that exist, table by table.  Raise Locked rather than wait for long.

        From the first call on, which may name no rows, `write` and the commit raise Locked too.  The hub then undoes
        the transaction and tries again.  With `queues` it holds no lock yet, and may wait in line for a second or two.
        With `insists` it has given way many times, and may wait a little longer for any lock.
        """

    def write_at_once(self, request: SingleRequest) -> list[list[Result]] | None:
        """Take locks, make several calls of `write`, and commit, all in one request.  Raises Locked.

        It returns the results of each call, which are all written.  Otherwise it changes nothing and returns None,
        and the hub uses a `transaction`.
        """

    def delivery_numbers(self) -> DeliveryNumbers:
        """Returns an object that stores a sequence number in each transaction of a two-way flow, and makes the database
        refuse a transaction with an outdated number.

        From the stored number, the hub can tell whether an interrupted commit was applied.
        `crdtsync.hub.kit.delivery_numbers` has the interface. Return the same object at each call.
        """


class CanMirror(Capability, Protocol):
    """The system is a database that can take a source's transactions whole, in any order of their rows."""

    @abstractmethod
    def without_foreign_keys(self, *, checks_references: bool = False) -> AbstractContextManager[None]:
        """Within it, foreign keys neither refuse nor cascade.  Enter it outside a `transaction`.

        Unique indexes and checks stay on, and none is deferred.  With `checks_references`, each `transaction` raises
        BrokenReference in place of its commit if `write` has left a row without its parent, or has taken
        a value from the parent of a row that no flow writes.  Ask for the `mirror_obstacle` first.
        """

    def rewrite(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        """Within such a transaction, take out the rows under `previous`, or else `key_data`, and put them back.

        They return together with `key_data` and `changed`, so keys and unique values may shift or swap.  All other
        columns stay as they were.  A write without a row is `stale`.  One that is `rejected` leaves its row as it was,
        and so do those that need its key or its values.  It is for one-way flows with a key.
        """

    def swap_note(self, flow: Flow, text: str) -> str:
        """Within a `transaction`, store up to 110 bytes of text for a flow, and return the previous text.

        It waits for a transaction that has done the same.  The result is empty if the role may not store a note.
        """

    def mirror_obstacle(self, flows: Sequence[Flow], *, checks_references: bool = False) -> str:
        """Why these flows cannot be written `without_foreign_keys`, and what to do.  It changes nothing.

        Call it outside a `transaction`.  While the schema stays as it is, it takes one small query.  With no flows, it
        names only a missing privilege.  With `checks_references`, a table that no flow writes is no obstacle.
        """

    def columns_without_parents(self, flow: Flow) -> list[str]:
        """The columns of each foreign key that some row of a flow's table violates, for a person to read."""


class CanDescribe(Capability, Protocol):
    """The system is a database whose tables can be described and created."""

    @abstractmethod
    def catalogue(self) -> Catalogue:
        """Returns a database's `Catalogue`, which describes and creates its tables.

        Their foreign keys order the writes.
        """

    def triggers(self) -> Triggers:
        """The triggers of a database, which the hub guards so that their effects happen once.

        Only the built-in databases are asked, so another connector may use the name for something else.
        """


class CanFence(Capability, Protocol):
    """The system can keep out a node that has lost its role; see `Connector.term`."""

    @abstractmethod
    def check_fence(self) -> list[Problem]:
        """A fencing token lets a system refuse the writes of a node that another node has replaced.

        This method returns a `Problem` for anything that keeps the connector from storing such tokens. The hub calls it
        only if it uses leases in etcd or Kubernetes for failover. See docs/guide/hub-failover.md.
        """


class CanTranslateIds(Capability, Protocol):
    """The connector itself translates between the system's ids and the hub's keys."""

    @classmethod
    @abstractmethod
    def has_own_ids(cls, flow: Flow) -> bool:
        """A class method, for entities with local ids (`Flow.has_local_ids`), where a row can have a different id in
        each system.

        Return True if the connector itself translates between the system's ids and the hub's keys. For example, it
        would turn the id 7 of the system `shop` into the key `shop-7`. See docs/guide/hub-ids.md#local-ids.
        """


class CanRemove(Capability, Protocol):
    """The connector can take out what the hub has put into the system, for `crdtsync hub remove`.

    Any connector calls `self.stored_inventory.note` before it creates or alters something other than records.  One
    without this capability says in `HubObject.stays` how a person removes it.
    """

    @abstractmethod
    def hub_objects(self, use: Use) -> list[HubObject]:
        """Returns a `HubObject` for each thing that the hub has created in the system, such as a trigger or a
        subscription.

        List them in the order in which to remove them. `use` is a `Use`, which lists the resources that the hub has
        read and written. Include the objects that the inventory lacks, as far as their names show whose they are. The
        connector may have no flows any more. The method changes nothing. See docs/guide/hub-changing.md#what-goes.
        """

    def remove_hub_object(self, found: HubObject) -> None:
        """Removes one of the objects that `hub_objects` has returned.

        That can also be the hub's `Mark`. It may raise `Unavailable`.
        """
