"""The scheduler of a real hub: a thread for each lane, which steps its tasks in the order in which they are due."""

from __future__ import annotations

import heapq
import itertools
import logging
import threading
import time

from crdtsync.hub.tasks.steps import Task

log = logging.getLogger("crdtsync.hub")


class Threads:
    """A lane's thread starts with its first task, and ends with its last."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._ended = threading.Condition(self._lock)
        self._lanes: dict[str, _Lane] = {}

    def start(self, task: Task) -> None:
        with self._lock:
            if (lane := self._lanes.get(task.lane)) is None:
                lane = self._lanes[task.lane] = _Lane(self._lock)
                threading.Thread(target=self._run, args=(task.lane, lane), name=f"hub {task.lane}", daemon=True).start()
            lane.schedule(task, 0)

    def wake(self, task: Task) -> None:
        with self._lock:
            if (lane := self._lanes.get(task.lane)) is not None and task in lane.due:
                lane.schedule(task, 0)

    def join(self, task: Task, timeout: float) -> None:
        with self._lock:
            self._ended.wait_for(lambda: task.has_ended, timeout)

    def _run(self, name: str, lane: _Lane) -> None:
        while True:
            with self._lock:
                if not lane.due:
                    del self._lanes[name]
                    return
                task = lane.take()
            try:
                seconds = task.step()
            except Exception:  # the lane's other tasks go on
                log.exception("%s has ended with an error", task.name)
                seconds = None
            with self._lock:
                if seconds is None:
                    del lane.due[task]
                    self._ended.notify_all()
                else:
                    lane.schedule(task, seconds)


class _Lane:
    """The scheduler's lock guards it."""

    def __init__(self, lock: threading.Lock) -> None:
        self.due: dict[Task, float] = {}  # infinity during a task's step, and while it only waits for a signal
        self._queue: list[tuple[float, int, Task]] = []  # a heap; an entry is obsolete unless `due` has its time
        self._changed, self._serial = threading.Condition(lock), itertools.count()

    def schedule(self, task: Task, seconds: float) -> None:
        """Make a task due in so many seconds, unless it is due earlier."""
        at = time.monotonic() + seconds
        if at < self.due.get(task, float("inf")):
            self.due[task] = at
            if len(self._queue) > 4 * len(self.due):
                self._queue = sorted(entry for entry in self._queue if self.due.get(entry[2]) == entry[0])
            heapq.heappush(self._queue, (at, next(self._serial), task))
            self._changed.notify()

    def take(self) -> Task:
        """Wait for the next task that is due."""
        while True:
            self._changed.wait_for(lambda: self._queue)
            at, _, task = self._queue[0]
            if self.due.get(task) != at:
                heapq.heappop(self._queue)
            elif (left := at - time.monotonic()) > 0:
                self._changed.wait(left)
            else:
                heapq.heappop(self._queue)
                self.due[task] = float("inf")
                return task
