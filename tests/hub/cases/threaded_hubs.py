"""The hubs of a setting with their threads, in this process and on the machine's clock.

Two rules keep a verdict independent of the machine's load.  Each wait lasts until the hubs have caught up, and counts
only for the seconds that were asked for.  A delivery is reported only while the run waits, so the run needs no locks.
"""

import threading
import time
from contextlib import contextmanager, suppress
from functools import partial

from crdtsync.errors import Closed
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.tasks.threads import Threads
from tests.hub.cases.dimensions import OFFICE
from tests.hub.cases.hubs import Hubs, Waits, runners_of
from tests.hub.cases.threaded_cluster import PATIENCE_SECONDS, ThreadedCluster

LOOK_SECONDS = 0.01  # between two looks at the tasks


class ThreadedHubs(Hubs):
    # A connector looks at the end of its log once a second, so the hubs cannot be seen to catch up more often.
    WAITS = Waits(look=1.0, head_start=2.0, calm=1.0, answer=2.0, patience=12.0)

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self._schedulers, self._stalled, self._now = {}, set(), 0.0
        self._turn = threading.Lock()  # the run has it, except while it waits
        self._turn.acquire()

    def __exit__(self, *exception):
        self._on_delivery = lambda system: None
        for scheduler in self._schedulers.values():
            scheduler.kill()
        try:
            self._await_none(self._killed_tasks)
        finally:
            super().__exit__(*exception)

    def now(self):
        return self._now

    def work(self, seconds):
        began = time.time()
        with self._waiting():
            time.sleep(seconds)
        self._await_none(self._systems_without_runner)
        self._await_none(partial(self._streams_before, began))
        self._await_none(self._busy_tasks)
        if len(self._names) > 1:
            self._cluster.await_replication()
            self._await_none(self._busy_tasks)
        self._now += seconds

    def start(self):
        """The connections of a killed hub end first, as they would with its process."""
        self._await_none(self._killed_tasks)
        super().start()

    def kill(self, system):
        self._schedulers[runners_of(self._setting, system)[0]].kill()
        super().kill(system)

    def restore(self, backup):
        with self._waiting():
            self._hubs[OFFICE].stop()
        self._schedulers[OFFICE].kill()  # a task that has not ended in time
        super().restore(backup)

    def verify(self):
        with self._waiting():
            super().verify()

    def _open_cluster(self, spokes):
        return ThreadedCluster(self._path.parent, self._names, spokes)

    def _scheduler_of(self, name):
        self._schedulers[name] = WatchedThreads(lambda task: task.name in self._stalled)
        return self._schedulers[name]

    def _stall(self, tasks):
        self._stalled = tasks
        self._await_none(lambda: [name for each in self._schedulers.values() for name in each.stepping() & tasks])

    def _report_delivery(self, system):
        with self._turn:
            self._on_delivery(system)

    @contextmanager
    def _waiting(self):
        self._turn.release()
        try:
            yield
        finally:
            self._turn.acquire()

    def _await_none(self, find_names):
        deadline = time.monotonic() + PATIENCE_SECONDS
        while names := find_names():
            assert time.monotonic() < deadline, f"The hubs do not catch up. The run waits for {names}."
            with self._waiting():
                time.sleep(LOOK_SECONDS)

    def _systems_without_runner(self):
        """Return those that a running hub is about to take, after its start or in a takeover."""
        hubs = self._hubs.copy()
        possible = {system for system in self._setting.sites if hubs.keys() & set(runners_of(self._setting, system))}
        return possible.difference(*(hub.roles for hub in hubs.values()))

    def _killed_tasks(self):
        return [task.name for each in self._schedulers.values() if each.is_killed for task in each.tasks()]

    def _busy_tasks(self):
        """A stream is always within a step, in which it waits for its server."""
        return [task.name for each in self._schedulers.values() for task in each.busy() if not _is_stream(task)]

    def _streams_before(self, moment):
        """Return those that are reading, and may still bring an earlier change."""
        streams = [task for each in self._schedulers.values() for task in each.tasks() if _is_stream(task)]
        reading = [task for task in streams if task.state == "running" and task.name not in self._stalled]
        return [task.name for task in reading if not task.context.progress.streams.has_reached(task.system, moment)]


def _is_stream(task):
    return task.name.startswith("stream/")


class WatchedThreads(Threads):
    """The hub's own scheduler, which also holds tasks back, tells which have work, and ends them as a kill would."""

    def __init__(self, is_stalled):
        super().__init__()
        self._is_stalled, self.is_killed = is_stalled, False
        self._tasks, self._stepping = set(), set()

    def start(self, task):
        self._tasks.add(task)
        task.step = partial(self._step, task, task.step)
        super().start(task)

    def kill(self):
        self.is_killed = True
        for task in self.tasks():
            self.wake(task)

    def tasks(self):
        return [task for task in self._tasks.copy() if not task.has_ended or task in self._stepping]

    def stepping(self):
        return {task.name for task in self._stepping.copy()}

    def busy(self):
        """Return the tasks that are within a step, or due for one."""
        return [task for task in self.tasks() if not task._time_left() or task in self._stepping]

    def _step(self, task, step):
        self._stepping.add(task)
        try:
            if self.is_killed:
                return _abandon(task)
            return LOOK_SECONDS if self._is_stalled(task) and not task.stopping else step()
        finally:
            self._stepping.discard(task)


def _abandon(task):
    with suppress(Closed):  # from a `finally` block that calls the dead node
        task.abandon()
    if isinstance(task, Worker):
        task.disconnect()
