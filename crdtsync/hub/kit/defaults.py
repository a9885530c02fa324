"""What a connector answers for the methods of `hub/capabilities.py` that it does not implement."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Any

from crdtsync.hub.kit.catalogue import Catalogue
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


class Defaults:
    """The base of `Connector`.  With it, the hub can ask any connector, and an override can call `super()`."""

    can: Callable[[str], bool]  # see `Connector.can`

    # -- CanStream

    def stream(self, position: Any) -> Iterator[Page]:
        raise NotImplementedError

    def retained_log(self) -> Gauge | None:
        return None

    # -- CanPoll

    def poll(self, position: Any) -> Iterator[Page]:
        raise NotImplementedError

    def lag(self) -> float:
        return 0

    # -- CanReceive

    def receive(self, request: Request) -> Receipt:
        raise NotImplementedError

    def complete_webhooks(self, events: list[Event]) -> list[Event]:
        return events

    # -- CanScan

    def scan(self, flow: Flow, position: Any) -> Iterator[Page]:
        raise NotImplementedError

    def estimate(self, flow: Flow) -> int:
        raise NotImplementedError

    def read_range(self, flow: Flow, after: Any, until: Any, known: str) -> Range:
        raise NotImplementedError

    def lists_records(self, flow: Flow) -> bool:
        return self.can("scan")

    def proves_absence(self, flow: Flow) -> bool:
        return True

    def doubt_about_login(self, flow: Flow) -> str:
        return ""

    def page_pause(self) -> float | None:
        return None

    # -- CanFetch

    def fetch(self, flow: Flow, refs: Sequence[Any]) -> list[Event]:
        raise NotImplementedError

    # -- CanWrite

    def write(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        raise NotImplementedError

    @classmethod
    def renames_in_place(cls, flow: Flow) -> bool:
        return False

    @classmethod
    def keeps_versions(cls, flow: Flow) -> bool:
        return False

    @classmethod
    def takes_packed_writes(cls, flow: Flow) -> bool:
        return False

    def records_expire(self, flow: Flow) -> bool:
        return False

    def data_epoch(self, flow: Flow) -> str:
        raise NotImplementedError

    def emails(self, flow: Flow, writes: Sequence[Write]) -> list[str]:
        return []

    def delete_old_files(self, flow: Flow) -> None:
        raise NotImplementedError

    # -- CanIdentify

    def identity(self) -> Identity:
        raise NotImplementedError

    def leave_mark(self, mark: Mark) -> bool:
        raise NotImplementedError

    def postpones_mark(self, *, is_stopping: bool) -> bool:
        return False

    # -- CanLookUp

    def look_up(self, flow: Flow, writes: Sequence[Write]) -> list[WholeRow | None]:
        raise NotImplementedError

    def put_back(self, flow: Flow, contents: Sequence[Any]) -> list[Result]:
        raise NotImplementedError

    def cascaded_rows(self, flow: Flow, writes: Sequence[Write]) -> Iterator[CascadedRows]:
        raise NotImplementedError

    def referring_rows(
        self, flow: Flow, writes: Sequence[Write], child: Flow, columns: Mapping[str, str]
    ) -> Iterator[tuple[str, dict[str, Any]]]:
        raise NotImplementedError

    def part_of(self, content: Any, names: Sequence[str], *, if_blank: bool) -> Any:
        raise NotImplementedError

    def count(self, flow: Flow, at_most: int) -> int:
        raise NotImplementedError

    # -- CanTransact

    def transaction(self) -> AbstractContextManager[None]:
        raise NotImplementedError

    def deferring(self) -> AbstractContextManager[None]:
        raise NotImplementedError

    def lock_holders(self, held: RowLocks, seconds: float) -> Holders:
        raise NotImplementedError

    def lock_rows(self, wanted: Sequence[RowLocks], *, queues: bool, insists: bool) -> None:
        raise NotImplementedError

    def write_at_once(self, request: SingleRequest) -> list[list[Result]] | None:
        raise NotImplementedError

    def delivery_numbers(self) -> DeliveryNumbers:
        raise NotImplementedError

    # -- CanMirror

    def without_foreign_keys(self, *, checks_references: bool = False) -> AbstractContextManager[None]:
        raise NotImplementedError

    def rewrite(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        raise NotImplementedError

    def swap_note(self, flow: Flow, text: str) -> str:
        return ""

    def mirror_obstacle(self, flows: Sequence[Flow], *, checks_references: bool = False) -> str:
        return ""

    def columns_without_parents(self, flow: Flow) -> list[str]:
        return []

    # -- CanDescribe

    def catalogue(self) -> Catalogue:
        raise NotImplementedError

    def triggers(self) -> Triggers:
        raise NotImplementedError

    # -- CanFence

    def check_fence(self) -> list[Problem]:
        return []

    # -- CanTranslateIds

    @classmethod
    def has_own_ids(cls, flow: Flow) -> bool:
        return False

    # -- CanRemove

    def hub_objects(self, use: Use) -> list[HubObject]:
        raise NotImplementedError

    def remove_hub_object(self, found: HubObject) -> None:
        raise NotImplementedError
