"""The time and the random numbers of a node and its hub.  The simulator passes in a clock of its own.

An application's tests may freeze the `time` module, as freezegun does. Timers and timeouts must keep running then, so
they use `monotonic` of this module.
"""

from __future__ import annotations

import importlib.util
import itertools
import random
import time
from collections.abc import Callable
from types import ModuleType


def _own_time_module() -> ModuleType:
    """Return a second instance of `time`. Freezegun replaces the functions of the first, wherever they are kept."""
    spec = importlib.util.find_spec("time")
    assert spec is not None and spec.loader is not None, "it is built in"
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


monotonic: Callable[[], float] = _own_time_module().monotonic


class Clock:
    """The machine's clock.  All times are in seconds."""

    def __init__(self) -> None:
        self.random: random.Random = random.SystemRandom()
        self._counter = itertools.count()

    def time(self) -> float:
        """Since 1970."""
        return time.time()

    def monotonic(self) -> float:
        return monotonic()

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
