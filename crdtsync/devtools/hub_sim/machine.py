"""The computer of a simulated node: its disk is in memory, and what would be its threads are tasks on `VirtualTime`.

The store, the replication engine, its loop and the maintenance jobs are the product's own.  An error in their
background work is not logged and retried, but ends the run.
"""

from __future__ import annotations

import os
import queue
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any, TypeVar

from crdtsync.config import Config
from crdtsync.devtools.hub_sim.virtual import VirtualTime
from crdtsync.errors import Closed
from crdtsync.hub.tasks.steps import Signal, Steps, Task, Wait
from crdtsync.node.engine_thread import EngineLoop, Shortcut
from crdtsync.node.machine import Machine
from crdtsync.node.maintenance import ROUND_MIN, Alarm, Job, Maintenance
from crdtsync.storage.background import MAINTAIN
from crdtsync.storage.store import Store
from crdtsync.storage.table.kv import MemoryMap
from crdtsync.storage.wal.disk import MemoryDisk

if TYPE_CHECKING:
    from crdtsync.node.replica import Replica
    from crdtsync.replication.driver import Driver
    from crdtsync.replication.edge.engine import EdgeEngine
    from crdtsync.replication.engine import Engine
    from crdtsync.transport.base import Transport

A = TypeVar("A")
T = TypeVar("T")
LONG = 3600.0  # s of a wait that has no limit


class SimulatedDisk(MemoryDisk):
    """The files and the row table of a node.  They outlast its process."""

    def __init__(self) -> None:
        super().__init__()
        self.table = MemoryMap()


class SimulatedMachine(Machine):
    """For one process of a node.  All tasks of that process, also those of its hub, have its `clock`."""

    def __init__(self, time: VirtualTime, disk: SimulatedDisk, skew: float = 0) -> None:
        self.time, self.disk, self.clock = time, disk, time.clock(skew)

    def now_ms(self) -> int:
        return int(self.clock.time() * 1000)

    def spawn(self, name: str, steps: Steps[None]) -> Task:
        task = Task(f"node/{name}", steps, self.clock)
        task.start(self.time)
        return task

    def open_store(self, path: str | os.PathLike[str] | None, config: Config) -> Store:
        disk = self.disk
        store = Store.open(
            None, config, disk=disk, maps=lambda: disk.table, random=self.clock.random, now_ms=self.now_ms
        )
        store.core.has_one_thread = True
        return store

    def store_upkeep(self, store: Store) -> SteppedUpkeep:
        return SteppedUpkeep(self, store)

    def engine_loop(self, transport: Transport, store: Store) -> EngineLoop:
        return SteppedEngine(self, transport, store)

    def maintenance(self, local: Replica, alarm: Alarm, jobs: Sequence[Job]) -> Maintenance:
        return SteppedMaintenance(self, local, alarm, jobs)

    def pool(self, threads: int, name: str) -> InlinePool:
        return InlinePool()

    def sleep(self, seconds: float) -> None:
        self.time.run_until(lambda: False, seconds)

    def wait_for(self, changed: threading.Condition, holds: Callable[[], bool], timeout: float | None) -> None:
        self.time.run_until(holds, LONG if timeout is None else timeout)


class SteppedUpkeep:
    """Flushes and checkpoints once in `checkpoint_interval`.  A caller that waits for the disk flushes by itself."""

    def __init__(self, machine: SimulatedMachine, store: Store) -> None:
        self._machine, self._store = machine, store

    def start(self) -> None:
        self._task = self._machine.spawn("checkpointer", self._steps())

    def ended(self) -> list[str]:
        return []

    def stop(self) -> None:
        self._machine.time.remove(self._task)

    def _steps(self) -> Steps[None]:
        store, clock = self._store, self._machine.clock
        maintained_at = clock.monotonic()
        while True:
            yield store.config.checkpoint_interval
            store.flush()
            store.checkpoint()
            if clock.monotonic() >= maintained_at + MAINTAIN:
                maintained_at = clock.monotonic()
                store.maintain()


class Inbox(queue.SimpleQueue[tuple[Any, ...]]):
    """The engine's events.  A new one wakes its task."""

    def __init__(self) -> None:
        self.filled = Signal()

    def put(self, item: tuple[Any, ...], block: bool = True, timeout: float | None = None) -> None:
        super().put(item)
        self.filled.set()


class SteppedEngine(EngineLoop):
    """Each round of the engine's loop is one step."""

    _inbox: Inbox

    def __init__(self, machine: SimulatedMachine, transport: Transport, store: Store) -> None:
        super().__init__(transport, store.counters, machine.clock.monotonic, machine.now_ms)
        self._machine, self._inbox = machine, Inbox()
        self._task: Task | None = None

    def start(self, engine: Engine | EdgeEngine, driver: Driver, shortcut: Shortcut | None = None) -> None:
        self._engine, self._driver = engine, driver
        self._task = self._machine.spawn("engine", self._steps())

    def started(self) -> bool:
        return self._task is not None

    def stop(self) -> None:
        self._stopping = True
        if self._task is not None:
            self._machine.time.remove(self._task)

    def call(self, run: Callable[[float, int], T], timeout: float | None = None) -> T:
        """Run it at once: the caller has the only thread, so the engine is between two events."""
        if self._stopping:
            raise Closed("The node has been closed.")
        try:
            return run(self._monotonic(), self._now_ms())
        finally:
            if not self._turn.locked():
                self._driver.apply(self._engine.take_effects())
            if self._engine.next_wakeup() != self._wakeup:
                self._inbox.put((self._wake,))

    def _steps(self) -> Steps[None]:
        inbox = self._inbox
        while True:
            if self._holder:  # the end of the hold fills the inbox
                inbox.filled.clear()
                yield Wait(inbox.filled, LONG)
                continue
            with self._turn:
                self._take_turn(() if inbox.empty() else inbox.get(), self._wakeup)
            if inbox.empty():
                inbox.filled.clear()
            yield Wait(inbox.filled, LONG if self._wakeup is None else self._wakeup - self._monotonic())


class SteppedMaintenance(Maintenance):
    """Each round of the jobs is one step.  A later ring of the alarm waits for the next round."""

    def __init__(self, machine: SimulatedMachine, local: Replica, alarm: Alarm, jobs: Sequence[Job]) -> None:
        super().__init__(local, alarm, jobs)
        self._machine = machine

    def _start_rounds(self) -> None:
        self._machine.spawn("maintenance", self._steps())

    def _steps(self) -> Steps[None]:
        while not self._stopped.is_set():
            yield max(self._round(), ROUND_MIN)

    def _failed(self, error: Exception) -> None:
        raise error


class InlinePool:
    """Answers another member's call within the caller's step."""

    def submit(self, run: Callable[[A], T], argument: A, /) -> Future[T]:
        future: Future[T] = Future()
        future.set_result(run(argument))
        return future

    def shutdown(self, *, wait: bool) -> None:
        """No call outlasts `submit`."""
