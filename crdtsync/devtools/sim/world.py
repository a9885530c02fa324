"""Virtual time: an event heap, one seeded random generator, and a hash of the trace."""

from __future__ import annotations

import heapq
import random
import zlib
from collections import Counter
from collections.abc import Callable

WALL_START_MS = 1_700_000_000_000  # arbitrary, but the same for every run
BUSY_MAX = 10_000  # events at one instant that count as a livelock
TRACE_KEPT = 4_000  # lines kept for the report of a failure


class Violation(AssertionError):
    """An invariant does not hold. The message names it, before a colon, and the place where it broke."""


class Event:
    """A scheduled action. Cancelling clears `action`, because entries cannot be removed from the heap."""

    __slots__ = ("action",)

    def __init__(self, action: Callable[[], None]) -> None:
        self.action: Callable[[], None] | None = action

    def cancel(self) -> None:
        self.action = None


class World:
    """The scheduler of a simulation. Time is in seconds from the start, and jumps from event to event."""

    def __init__(self, seed: int, trace: Callable[[str], None] | None = None) -> None:
        self.seed = seed
        self.rng = random.Random(seed)
        self.now = self.slept = 0.0
        self.counters: Counter[str] = Counter()  # faults and operations, by name: the histogram of a run
        self.lines: list[str] = []
        self._trace = trace
        self._hash = 0
        self._events: list[tuple[float, int, Event]] = []
        self._numbers = 0

    def at(self, time: float, action: Callable[[], None]) -> Event:
        """Schedule `action` at `time`, or now if that has passed."""
        self._numbers += 1
        event = Event(action)
        heapq.heappush(self._events, (max(time, self.now), self._numbers, event))
        return event

    def after(self, delay: float, action: Callable[[], None]) -> Event:
        """Schedule `action` `delay` seconds from now."""
        return self.at(self.now + delay, action)

    def skip(self, seconds: float) -> None:
        """Advance time by `seconds`, postponing every scheduled event by as much."""
        self._events = [(time + seconds, number, event) for time, number, event in self._events]
        self.now += seconds
        self.slept += seconds

    @property
    def awake(self) -> float:
        """Seconds from the start, excluding skipped time."""
        return self.now - self.slept

    def run_until(self, time: float) -> None:
        """Run all events that are due up to `time`."""
        busy = 0
        while self._events and self._events[0][0] <= time:
            due, _, event = heapq.heappop(self._events)
            if event.action is not None:
                busy = busy + 1 if due == self.now else 0
                if busy > BUSY_MAX:
                    raise Violation(f"liveness: livelock at {self.now} s")
                self.now = due
                event.action()
        self.now = max(self.now, time)

    def wall_ms(self) -> int:
        """Return the true wall time in milliseconds since the epoch."""
        return WALL_START_MS + int(self.now * 1000)

    def note(self, who: str, what: str) -> None:
        """Add a line to the trace and to the hash that determinism is checked by."""
        line = f"{self.now:10.4f} {who:<6} {what}"
        self._hash = zlib.crc32(line.encode(), self._hash)
        if self._trace is not None:
            self._trace(line)
        self.lines.append(line)
        if len(self.lines) > 2 * TRACE_KEPT:
            del self.lines[:TRACE_KEPT]

    def count(self, what: str) -> None:
        """Count a fault or an operation under its name."""
        self.counters[what] += 1

    def trace_hash(self) -> str:
        """Return a hash of the trace and the generator's state. This consumes one random draw."""
        tail = repr((self.now, self._numbers, self.rng.random())).encode()
        return f"{self._hash:08x}{zlib.crc32(tail):08x}"
