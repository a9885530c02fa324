"""The interface between the hub and an outside system.

A connector translates and nothing else.  Deduplication, checkpoints, retries, the circuit breaker, rate limits, dead
letters and metrics are the hub's.  `Connector` is the base, with the settings and the checks.  `capabilities.py` has a
protocol for each thing that a system may support, such as `CanPoll` and `CanWrite`.  `kit/messages.py` has the objects
that their methods take and return, and `kit/errors.py` the exceptions.

Methods block.  The hub makes one instance for each of its tasks, so a connector needs no locks.  After an exception
it closes the instance, waits, makes a new one and resumes at the last stored position.  Every call to the system needs
a timeout.

Values are None, bool, int, float, str, bytes, Decimal, date, time, datetime, timedelta, UUID, and lists and dicts of
those.  So are positions and references, which the hub stores and hands back unchanged.  `kit/connector_faults.py`
has the checks of what a connector returns.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar, TypeVar

from crdtsync.hub.kit.catalogue import Catalogue
from crdtsync.hub.kit.defaults import Defaults
from crdtsync.hub.kit.errors import BrokenReference, TransactionRefused, Unavailable
from crdtsync.hub.kit.hub_objects import HubObject, Inventory, Use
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
    "HubObject", "Identity", "Mark", "Notes", "Page", "Problem", "Range", "Receipt", "Request", "Result", "System",
    "Table", "TransactionRefused", "Transition", "Triggers", "Unavailable", "Use", "WholeRow", "Write",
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
        """Returns the value with this name, or None if there is none."""
        return self._values.get(name)

    def put(self, name: str, value: Any) -> None:
        """Stores a value. None removes it."""
        self._values[name] = value

    def sync(self) -> None:
        """Waits until the values are on disk, in a cluster also on a standby's disk. It may raise `Unavailable`."""

    def shared(self, name: str, make: Callable[[], T]) -> T:
        """Returns an object that all instances on this node share in memory, such as a request budget.

        It calls `make` to create the object the first time. The object is not stored, and needs a lock.
        """
        found: T = self._objects[name] if name in self._objects else self._objects.setdefault(name, make())
        return found


class Connector(Defaults):
    """Base of all connectors.  It is combined with capabilities, as in docs/guide/connectors.md.

    A system's `type` names it as "module:Class", or by its entry point in the group `crdtsync.connectors`.
    """

    Settings: ClassVar[type[Table]] = Table
    """The class that declares the connector's own keys in `[systems.NAME]`. Raise `ValueError` in its `__post_init__`
    to refuse a combination. The hub redacts passwords in URLs, and the values of keys that have "secret", "password",
    "token" or "key" in their name."""
    Options: ClassVar[type[Table]] = Table
    """Like `Settings`, for the connector's own keys in `[[flows]]`."""

    coarse_versions: ClassVar[bool] = False
    """Set it if two states of a record can have the same `Event.version`, for example because the versions are times in
    whole seconds."""
    never_reuses_refs: ClassVar[bool] = False
    """Set it if a deleted record never returns under its `ref`."""
    marks_own_writes: ClassVar[bool] = False
    """Set it if `stream` also reports the hub's own writes, in order with the other changes, and sets `Event.own` on
    them."""
    counts_deliveries: ClassVar[bool] = False
    """Set it if the system drops a message that `stream` takes and returns too often."""
    scans_cheaply: ClassVar[bool] = False
    """Set it if reading all records uses up no quota, such as an API's rate limit. The hub then verifies the system's
    flows often, and does not pause between pages."""
    has_one_write_lock: ClassVar[bool] = False  # a transaction keeps every other writer waiting
    ends_deadlocks_at_once: ClassVar[bool] = False  # so even a short wait for a lock can abort another transaction
    serves_partitions: ClassVar[bool] = False
    """Set it if several processes can scan and write one flow at once, each process handling different keys. An entity
    with partitions needs this. See docs/guide/hub-failover.md#use-more-cores."""
    has_json_null: ClassVar[bool] = False
    """Set it if the system tells JSON's null from NULL. See `crdtsync.hub.kit.json_null`."""
    is_shop: ClassVar[bool] = False
    """Set it if the system has the resources of a shop's orders. See docs/guide/hub-orders.md."""
    overwrites_levels: ClassVar[bool] = False
    """Set it if stock levels are written without compare-and-set, so that a write can erase a sale of that moment.
    The result `"stale"` must then mean that the level was not sent."""
    keeps_only_copies: ClassVar[bool] = False
    """Set it if the system holds only copies of the hub's records, as a cache or a search index does. The hub normally
    saves a target's row before deleting it, so that the deletion can be undone. With this flag, it does not save the
    row when it passes on a deletion from another system."""

    stream_position: Callable[[], Any] = staticmethod(lambda: None)
    """A function that the hub sets on each instance, like the next ones. It returns the position of the system's stream
    as the hub has stored it, or None."""
    replicated_until: Callable[[], float] = staticmethod(lambda: math.inf)
    """Returns a time, by `time.time`. The pages that the hub had stored by then have reached every node that could take
    the system over. It is infinity if there is no such node. A system that `marks_own_writes` should keep its log of
    the later pages."""
    keeps_json_null: Callable[[Flow], bool] = staticmethod(lambda _: False)
    """With `has_json_null`: takes a flow, and returns whether its events may have `JSON_NULL`."""
    has_outdated_notes: Callable[[Flow], bool] = staticmethod(lambda _: False)
    """Takes a flow, and returns whether `stored_notes` may lack writes whose echoes the flow is reading, as after a
    restore of the hub."""
    may_have_created: Callable[[Flow, str], bool] = staticmethod(lambda flow, key: False)
    """Takes a flow and a key, and returns whether the hub may have created that record in the system, although
    `stored_notes` do not say so, as after a restore of the hub."""
    has_record: Callable[[Flow, str], bool] = staticmethod(lambda flow, key: True)
    """Takes a flow and a key, and returns whether the hub has that record. Outside a hub, it returns True."""
    existing_records: Callable[[Flow], Iterable[tuple[str, dict[str, Any]]]] | None = None
    """With `has_own_ids`: takes a flow, and returns the key and the values of each record that the hub has in its
    entity. It raises `Unavailable` until the other systems have been read. It is None outside a hub."""
    hub_id: Callable[[], str] = staticmethod(lambda: "")
    """Returns the id in the marks that the hub leaves in the system, or an empty text before the first mark."""
    term: Term | None = None
    """The period for which this node runs the system, with its fencing token. It is None outside a running hub."""
    clock: Clock = SYSTEM_CLOCK
    """The hub's clock, with `time()`, `monotonic()` and `sleep(seconds)`. It is virtual in the simulator."""

    def __init__(self, system: System, flows: Sequence[Flow], folder: Path) -> None:
        """Must not connect; do that on first use.  Relative paths in the settings start at `folder`."""
        self.system, self.flows, self.folder = system, flows, folder
        self.settings: Any = system.settings
        self.stored_notes = Notes()  # the hub replaces it once the instance is made
        self.stored_inventory = Inventory()  # likewise; see `CanRemove`

    @classmethod
    def defaults(cls, flow: Mapping[str, Any]) -> dict[str, Any]:
        """A class method.

        Returns values for the keys that a `[[flows]]` table leaves out. A `movements` table is merged key by key.
        """
        return {}

    def validate(self) -> list[Problem]:
        """Returns a `Problem` for each mistake that can be found without connecting.

        The hub does not start if any of them is more than a warning.
        """
        return []

    def check(self) -> list[Problem]:
        """Connects, tests permissions and resources, and returns each `Problem`.

        It changes nothing. It may raise `Unavailable`.
        """
        return []

    def seen_by_check(self) -> list[tuple[Flow, str]]:
        """After `check`: sentences about what it has found for some flows, which `hub check` prints."""
        return []

    def can(self, method: str) -> bool:
        """Whether the instance supports the method with this name.

        Override `can` if the support depends on the settings.
        """
        return getattr(type(self), method) is not getattr(Connector, method)

    def close(self) -> None:
        """Releases connections. It is also called after a failure, and on an instance that was never used."""
