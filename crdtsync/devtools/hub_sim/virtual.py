"""A virtual clock, and the scheduler that steps all tasks on it in one thread.  A seed decides their order."""

from __future__ import annotations

import heapq
import itertools
import math
import random
from collections.abc import Callable
from contextlib import suppress

from crdtsync.errors import Closed
from crdtsync.hub.tasks.steps import Task
from crdtsync.support.clock import Clock

EPOCH = 1_800_000_000.0  # the time at which a run begins, in seconds since 1970
READ_SECONDS = 2e-6  # pass with each look at the clock, so that no two moments are equal
TIMERS_PER_TASK = 8  # beyond, those of the tasks that were woken early are cleared out
STEP_SECONDS = 2e-4  # a step takes up to this long, so that time passes even while tasks are busy


class VirtualClock(Clock):
    """Time passes only while `VirtualTime` steps tasks, or finds none that is due."""

    def __init__(self, time: VirtualTime, seed: int, skew: float = 0) -> None:
        super().__init__()
        self.random, self.skew, self._time = random.Random(seed), skew, time
        self._used = 0.0

    def time(self) -> float:
        return EPOCH + self.skew + self.monotonic()

    def monotonic(self) -> float:
        self._time.now += READ_SECONDS
        return self._time.now

    def processor_time(self) -> float:
        """Waiting uses none, so only the looks at it count."""
        self._used += STEP_SECONDS
        return self._used

    def sleep(self, seconds: float) -> None:
        self._time.sleep(seconds)


def _always(task: Task) -> bool:
    return True


class VirtualTime:
    """A `Scheduler`.  Only one thread may use it, but any may call `wake`."""

    def __init__(self, seed: int = 0) -> None:
        self.now = 1000.0  # as `time.monotonic` would be, some time after a boot
        self.steps = 0
        self.may_step: Callable[[Task], bool] = _always  # False holds a task back, as in a freeze
        self.running: list[Task] = []  # those that are within a step, the outermost first
        self._random = random.Random(seed)
        self._due: dict[Task, float] = {}
        self._numbers: dict[Task, int] = {}  # in the order of their starts
        self._count = itertools.count()
        self._timers: list[tuple[float, int, Task]] = []  # a heap.  An entry counts only if `_due` has its time
        self._ready: set[Task] = set()  # their time has come
        self._suspended: dict[Clock, list[Task]] = {}  # and those of their tasks whose time has come since
        self._slept = 0.0  # s for which the current step would have blocked

    def clock(self, skew: float = 0) -> VirtualClock:
        """For one machine, whose time of day is off by `skew` seconds."""
        return VirtualClock(self, self._random.getrandbits(64), skew)

    def start(self, task: Task) -> None:
        if task not in self._due:
            self._numbers[task] = next(self._count)
        self._set_due(task, self.now)

    def _set_due(self, task: Task, at: float) -> None:
        self._due[task] = at
        self._ready.discard(task)
        if at < math.inf:
            heapq.heappush(self._timers, (at, next(self._count), task))
        if len(self._timers) > TIMERS_PER_TASK * len(self._due):
            self._timers = sorted(each for each in self._timers if self._due.get(each[2]) == each[0])

    def wake(self, task: Task) -> None:
        if self._due.get(task, 0) > self.now:
            self._set_due(task, self.now)

    def suspend(self, clock: Clock) -> None:
        """Give a machine's tasks no step until `resume`.  Unlike `may_step`, that costs nothing meanwhile."""
        self._suspended[clock] = [task for task in self._ready if task.clock is clock]
        self._ready.difference_update(self._suspended[clock])

    def resume(self, clock: Clock) -> None:
        self._ready.update(task for task in self._suspended.pop(clock) if self._due.get(task, math.inf) <= self.now)

    def join(self, task: Task, timeout: float) -> None:
        self.run_until(lambda: task.has_ended, timeout)

    def abandon(self, clock: Clock) -> None:
        """End the tasks of a process that has died.  One that is within a step ends after it."""
        for task in [task for task in self._due if task.clock is clock]:
            task.has_ended = True
            if task not in self.running:
                self.remove(task)

    def remove(self, task: Task) -> None:
        """End a task that is not within a step."""
        if self._due.pop(task, None) is not None:
            self._ready.discard(task)
            del self._numbers[task]
            with suppress(Closed):  # from a `finally` block that calls the dead node
                task.abandon()

    @property
    def tasks(self) -> list[Task]:
        return list(self._due)

    def sleep(self, seconds: float) -> None:
        """Within a step, as in an idle stream, it only delays that task's next step.  Otherwise it runs the tasks."""
        if self.running:
            self._slept += seconds
        else:
            self.run_until(lambda: False, seconds)

    def run_until(self, condition: Callable[[], object], timeout: float, every: float = 0) -> bool:
        """Step tasks until the condition holds.  It is asked after each step, or at most `every` so many seconds."""
        deadline = self.now + timeout
        while not condition():
            if self.now >= deadline:
                return False
            self._advance(deadline)
            next_look = min(self.now + every, deadline)
            while self.now < next_look:
                self._advance(next_look)
        return True

    def _advance(self, deadline: float) -> None:
        if not self.step():
            self._take_timers()
            self.now = max(self.now, min(self._timers[0][0] if self._timers else deadline, deadline))

    def _take_timers(self) -> None:
        """Make the tasks ready whose time has come.  The first timer that is left then counts."""
        timers = self._timers
        while timers and (timers[0][0] <= self.now or self._due.get(timers[0][2]) != timers[0][0]):
            at, _, task = heapq.heappop(timers)
            if self._due.get(task) != at:
                continue
            if task.clock in self._suspended:
                self._suspended[task.clock].append(task)
            else:
                self._ready.add(task)

    def step(self) -> bool:
        """Step one of the tasks that are due, if there is any.

        A connector may call it too.  The other lanes then work while its call is under way, as their threads would.
        """
        self._take_timers()
        due = sorted(self._ready, key=self._numbers.__getitem__)
        if self.running or self.may_step is not _always:
            busy = {(task.clock, task.lane) for task in self.running}
            due = [e for e in due if (e.clock, e.lane) not in busy and (e.has_ended or self.may_step(e))]
        if not due:
            return False
        task = self._random.choice(due)
        self._set_due(task, math.inf)
        slept_before, self._slept = self._slept, 0
        self.running.append(task)
        seconds = None
        try:
            seconds = None if task.has_ended else task.step()
        finally:
            self.running.pop()
            self.steps += 1
            self.now += self._random.random() * STEP_SECONDS
            if seconds is None or task.has_ended:
                self.remove(task)
            else:
                self._set_due(task, min(self._due[task], self.now + self._slept + seconds))
            self._slept = slept_before
        return True
