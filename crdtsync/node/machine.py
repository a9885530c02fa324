"""What a node takes from the computer that it runs on: the time, random numbers, the disk and threads."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from functools import partial
from typing import TYPE_CHECKING, Protocol, TypeVar

from crdtsync.config import Config
from crdtsync.node.engine_thread import EngineLoop
from crdtsync.node.maintenance import Alarm, Job, Maintenance
from crdtsync.storage.background import Background
from crdtsync.storage.store import Store
from crdtsync.support.clock import SYSTEM_CLOCK, Clock
from crdtsync.support.portable.waits import wait_until

if TYPE_CHECKING:
    from crdtsync.node.replica import Replica
    from crdtsync.transport.base import Transport

A = TypeVar("A")
T = TypeVar("T")


class StoreUpkeep(Protocol):
    """Flushes and checkpoints a store. `Background` implements this and documents each method."""

    def start(self) -> None: ...
    def ended(self) -> list[str]: ...
    def stop(self) -> None: ...


class Pool(Protocol):
    """Runs the handlers of other members' calls."""

    def submit(self, run: Callable[[A], T], argument: A, /) -> Future[T]: ...
    def shutdown(self, *, wait: bool) -> None: ...


class Machine:
    """The real computer. The hub's simulator has a subclass that runs a node in one thread, on a virtual clock."""

    clock: Clock = SYSTEM_CLOCK

    def open_store(self, path: str | os.PathLike[str] | None, config: Config) -> Store:
        """Open the store in a directory, or in memory. Raises the errors of `Store.open`."""
        return Store.open(path, config)

    def store_upkeep(self, store: Store) -> StoreUpkeep:
        """Return the flusher and the checkpointer of a store, not yet started."""
        return Background(store)

    def engine_loop(self, transport: Transport, store: Store) -> EngineLoop:
        """Return what drives the replication engine, not yet started."""
        return EngineLoop(transport, store.counters)

    def maintenance(self, local: Replica, alarm: Alarm, jobs: Sequence[Job]) -> Maintenance:
        """Return what runs the jobs, not yet started."""
        return Maintenance(local, alarm, jobs)

    def pool(self, threads: int, name: str) -> Pool:
        """Return a pool that runs up to `threads` functions at once."""
        from crdtsync.support.threads import ThreadPool

        return ThreadPool(threads, name)

    def sleep(self, seconds: float) -> None:
        """Let the node's background work go on for so long."""
        self.clock.sleep(seconds)

    def wait_for(self, changed: threading.Condition, holds: Callable[[], bool], timeout: float | None) -> None:
        """Wait until the background work makes `holds` true and notifies `changed`, whose lock the caller holds."""
        wait_until(partial(changed.wait_for, holds), timeout)


THIS_MACHINE = Machine()
