"""The time and the random numbers of a node and its hub.  The simulator passes in a clock of its own."""

from __future__ import annotations

import itertools
import random
import time


class Clock:
    """The machine's clock.  All times are in seconds."""

    def __init__(self) -> None:
        self.random: random.Random = random.SystemRandom()
        self._counter = itertools.count()

    def time(self) -> float:
        """Since 1970."""
        return time.time()

    def monotonic(self) -> float:
        return time.monotonic()

    def processor_time(self) -> float:
        """What the calling thread has used."""
        return time.thread_time()

    def sleep(self, seconds: float) -> None:
        """For commands and connectors.  A job of the hub yields the time instead."""
        time.sleep(seconds)

    def unique_id(self) -> str:
        """Unique across nodes, and ascending on each as long as its time is."""
        return f"{int(self.time() * 1e6):013x}{next(self._counter) % 0x10000:04x}{self.random.getrandbits(32):08x}"


SYSTEM_CLOCK = Clock()
