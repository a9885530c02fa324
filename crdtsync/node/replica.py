"""The interface through which the components of a `LocalReplica` call back into it."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol, TypeVar

from crdtsync.node.holdings import Holder, Holdings

if TYPE_CHECKING:
    from crdtsync.errors import CrdtsyncError
    from crdtsync.node.locks import Locks
    from crdtsync.node.validators import Validators
    from crdtsync.node.watches import Watches
    from crdtsync.storage.txn import Txn as StoreTxn
    from crdtsync.support.clock import Clock

T = TypeVar("T")


class Replica(Holder, Protocol):
    """A store and the checks that guard access to it. `LocalReplica` implements this and documents each member."""

    batch_bytes_max: int
    clock: Clock
    holdings: Holdings
    locks: Locks
    validators: Validators
    watches: Watches
    write_refusal: Callable[[], CrdtsyncError] | None

    def check(self) -> None: ...

    def check_state(self, state: str) -> None: ...

    def check_membership(self) -> None: ...

    def change(self, bucket: str, run: Callable[[StoreTxn], T]) -> T: ...

    def wait_durable(self) -> None: ...
