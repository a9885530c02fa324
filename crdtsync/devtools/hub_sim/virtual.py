"""A virtual clock, and the scheduler that steps all tasks on it in one thread.  A seed decides their order."""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import suppress

from crdtsync.errors import Closed
from crdtsync.hub.tasks.steps import Task
from crdtsync.support.clock import Clock

EPOCH = 1_800_000_000.0  # the time at which a run begins, in seconds since 1970
READ_SECONDS = 2e-6  # pass with each look at the clock, so that no two moments are equal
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


class VirtualTime:
    """A `Scheduler`.  Only one thread may use it, but any may call `wake`."""

    def __init__(self, seed: int = 0) -> None:
        self.now = 1000.0  # as `time.monotonic` would be, some time after a boot
        self.steps = 0
        self.may_step: Callable[[Task], bool] = lambda task: True  # False holds a task back, as in a freeze
        self.running: list[Task] = []  # those that are within a step, the outermost first
        self._random = random.Random(seed)
        self._due: dict[Task, float] = {}
        self._slept = 0.0  # s for which the current step would have blocked

    def clock(self, skew: float = 0) -> VirtualClock:
        """For one machine, whose time of day is off by `skew` seconds."""
        return VirtualClock(self, self._random.getrandbits(64), skew)

    def start(self, task: Task) -> None:
        self._due[task] = self.now

    def wake(self, task: Task) -> None:
        if task in self._due:
            self._due[task] = min(self._due[task], self.now)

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
            now = self.now
            self.now = max(now, min([at for at in self._due.values() if now < at < deadline], default=deadline))

    def step(self) -> bool:
        """Step one of the tasks that are due, if there is any.

        A connector may call it too.  The other lanes then work while its call is under way, as their threads would.
        """
        now = self.now
        if not (due := [task for task, at in self._due.items() if at <= now]):
            return False
        busy = {(task.clock, task.lane) for task in self.running}
        due = [task for task in due if (task.clock, task.lane) not in busy and (task.has_ended or self.may_step(task))]
        if not due:
            return False
        task = self._random.choice(due)
        self._due[task], slept_before, self._slept = float("inf"), self._slept, 0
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
                self._due[task] = min(self._due[task], self.now + self._slept + seconds)
            self._slept = slept_before
        return True
