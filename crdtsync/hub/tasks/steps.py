"""A task: a generator that a scheduler advances one step at a time."""

from __future__ import annotations

import contextvars
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from typing import NamedTuple, Protocol, TypeVar

from crdtsync.support.clock import Clock

T = TypeVar("T")


class Signal:
    """A flag that ends the waits for it.  Any thread may set it.  Clear it before looking for what it announces."""

    def __init__(self, parent: Signal | None = None) -> None:
        """The `parent` is set along with it, for a task that waits for any of several signals."""
        self.is_set, self._parent = False, parent
        self.waiters: dict[Callable[[], None], None] = {}

    def set(self) -> None:
        self.is_set = True
        for wake in tuple(self.waiters):
            wake()
        if self._parent is not None:
            self._parent.set()

    def clear(self) -> None:
        self.is_set = False

    @contextmanager
    def passed_on_to(self, other: Signal) -> Iterator[None]:
        """Within the block, each call of `set` also sets the other signal."""
        self.waiters[other.set] = None
        try:
            yield
        finally:
            self.waiters.pop(other.set, None)


class Wait(NamedTuple):
    """Until the signal is set, and at most for so many seconds."""

    signal: Signal
    seconds: float


Steps = Generator[float | Wait, None, T]  # a number is a rest in seconds; 0 only lets other tasks have a turn


class Scheduler(Protocol):
    def start(self, task: Task) -> None:
        """Call its `step` from now on, each time after the seconds that it has returned."""

    def wake(self, task: Task) -> None:
        """Make its next step due at once.  Any thread may call it."""

    def join(self, task: Task, timeout: float) -> None:
        """Return when it has ended, or after `timeout` seconds."""


class Task:
    """Tasks with the same `lane` share a thread, so a slow step of one delays the others."""

    def __init__(self, name: str, steps: Steps[None], clock: Clock, lane: str = "") -> None:
        self.name, self.lane, self.clock = name, lane or name, clock
        self.has_ended = False
        self.ended = Signal()  # is set after its last step
        self._steps, self._context = steps, contextvars.Context()
        self._scheduler: Scheduler | None = None
        self._is_stopped = False
        self._signal: Signal | None = None  # for which it waits
        self._due = 0.0

    @property
    def stopping(self) -> bool:
        """Then its waits end at once, and its job has to return soon."""
        return self._is_stopped

    def start(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        scheduler.start(self)

    def stop(self) -> None:
        self._is_stopped = True
        self._wake()

    def join(self, timeout: float) -> bool:
        """Whether it has ended."""
        if self._scheduler is not None and timeout > 0:
            self._scheduler.join(self, timeout)
        return self.has_ended or self._scheduler is None

    def abandon(self) -> None:
        """End it without another step, as the death of its process would.  Its `finally` blocks run."""
        self.has_ended = True
        self._context.run(self._steps.close)

    def step(self) -> float | None:
        """Returns the seconds until the next step is due, or None at the end."""
        if (left := self._time_left()) > 0:  # woken for a wait that was over already
            return left
        if self._signal is not None:
            self._signal.waiters.pop(self._wake, None)
        try:
            wait = self._context.run(next, self._steps)
        except BaseException as error:
            self.has_ended = True
            self.ended.set()
            if isinstance(error, StopIteration):
                return None
            raise
        self._signal, seconds = wait if isinstance(wait, Wait) else (None, wait)
        self._due = self.clock.monotonic() + seconds
        if self._signal is not None:
            self._signal.waiters[self._wake] = None
        return self._time_left()

    def _time_left(self) -> float:
        if self._is_stopped or (self._signal is not None and self._signal.is_set):
            return 0
        return max(self._due - self.clock.monotonic(), 0)

    def _wake(self) -> None:
        if self._scheduler is not None:
            self._scheduler.wake(self)
