"""Watches the hubs from within: their log, their locks, and the exceptions that their workers survive."""

from __future__ import annotations

import logging
import sys
import threading
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from random import Random
from types import SimpleNamespace
from unittest import mock

from crdtsync.devtools.hub_sim.violation import Violation
from crdtsync.devtools.hub_sim.world import World
from crdtsync.errors import CrdtsyncError
from crdtsync.hub.commerce.customers import pairing, people, recognition
from crdtsync.hub.connector import TransactionRefused, Unavailable
from crdtsync.hub.records import shared_links
from crdtsync.hub.rules.ids import blocks, pairs, tables
from crdtsync.hub.runtime import role_tasks, runner
from crdtsync.hub.stages.commit import checks
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.tasks.steps import Task

EXPECTED = (Unavailable, TransactionRefused, CrdtsyncError)


class _Lock:
    """Stands in for `threading.Lock`, and tells the world who holds it."""

    def __init__(self, world: World) -> None:
        self._world, self._is_held = world, False
        self._holder: Task | None = None

    def acquire(self, blocking: bool = True) -> bool:
        if self._is_held and not blocking:
            return False
        if self._is_held:
            self._world.fail(error := Violation("lock: a step waits for a lock that nothing will release"))
            raise error
        # A lock for which nobody waits may be held across a yield.
        self._is_held, self._holder = True, next(reversed(self._world.time.running), None) if blocking else None
        if self._holder is not None:
            self._world.lock_holders.append(self._holder)
        return True

    def release(self) -> None:
        self._is_held = False
        if self._holder is not None:
            self._world.lock_holders.remove(self._holder)

    def __enter__(self) -> None:
        self.acquire()

    def __exit__(self, *_: object) -> None:
        self.release()


class _ProcessLock:
    """Stands in for a lock of a module.  Each machine has its own, and a step that holds it can take it again."""

    def __init__(self, world: World) -> None:
        self._world = world

    def __enter__(self) -> None:
        self._world.lock_holders.extend(self._world.time.running[-1:])

    def __exit__(self, *_: object) -> None:
        for task in self._world.time.running[-1:]:
            self._world.lock_holders.remove(task)


class _Trace(logging.Handler):
    def __init__(self, world: World) -> None:
        super().__init__()
        self._world = world

    def emit(self, record: logging.LogRecord) -> None:
        task = next(reversed(self._world.time.running), None)
        machine = task and self._world.machine_with(task.clock)
        self._world.trace(f"hub {machine.name if machine else ''}: {record.getMessage()}")


@contextmanager
def watching(world: World) -> Iterator[None]:
    """Within it, the hubs log to the trace.  The run fails if a worker meets a bug, or a commit breaks a rule."""
    failed = Worker.failed

    def judge_failure(worker: Worker, error: Exception) -> float:
        if not isinstance(error, EXPECTED):
            world.fail(error)
        return failed(worker, error)

    log = logging.getLogger("crdtsync.hub")
    watched_threading = SimpleNamespace(**vars(threading) | {"Lock": partial(_Lock, world)})
    with ExitStack() as stack:
        stack.enter_context(mock.patch.object(Worker, "failed", judge_failure))
        stack.enter_context(mock.patch.multiple(log, handlers=[_Trace(world)], propagate=False))
        stack.enter_context(checks.reporting(lambda problem: world.fail(Violation(f"rule: {problem}"))))
        stack.callback(log.setLevel, log.level)
        log.setLevel(logging.INFO)
        for name, module in list(sys.modules.items()):
            if name.startswith("crdtsync.hub.") and vars(module).get("threading") is threading:
                stack.enter_context(mock.patch.object(module, "threading", watched_threading))
        new_lock = partial(_ProcessLock, world)
        for module in (pairing, people, recognition):
            stack.enter_context(mock.patch.object(module, "deciding", new_lock()))
        stack.enter_context(
            mock.patch.multiple(tables, _creating=defaultdict(new_lock), _setting_up=defaultdict(new_lock))
        )
        # No query runs here.  A task that only serves queries would give each recorded seed another course.
        stack.enter_context(mock.patch.object(role_tasks, "describers", lambda *_: []))
        stack.enter_context(mock.patch.object(runner, "publish_names", lambda *_: None))
        # The simulator's batches are small, so most seeds let fewer pairs of ids share a row, and read whole blocks.
        sizes = Random(f"ids {world.seed}")
        stack.enter_context(mock.patch.object(blocks, "PAIRS_MIN", sizes.choice([1, 2, blocks.PAIRS_MIN])))
        stack.enter_context(mock.patch.object(pairs, "DENSE_MIN", sizes.choice([2, pairs.DENSE_MIN])))
        # Likewise, fewer records share their links, and these may run out of room.
        sizes = Random(f"creations {world.seed}")
        records_min, states_max = sizes.choice([1, 1, 2, shared_links.RECORDS_MIN]), sizes.choice([2, 60, 60])
        stack.enter_context(mock.patch.multiple(shared_links, RECORDS_MIN=records_min, STATES_MAX=states_max))
        yield
