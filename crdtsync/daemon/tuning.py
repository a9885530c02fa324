"""Sets the interpreter up for a process that handles many small events or requests."""

from __future__ import annotations

import gc
import sys

GC_THRESHOLD = 200_000
SWITCH_INTERVAL = 0.001


def tune_interpreter() -> None:
    """Call this once in a process that runs a hub, or serves Redis clients or a shared directory."""
    # A page of events, or a round of requests, is many small objects that live briefly and have no cycles. With the
    # default threshold, the garbage collector takes a quarter of the hub's time.
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD)
    # After each call to a socket, a thread waits this long for the GIL if another one is computing.
    sys.setswitchinterval(SWITCH_INTERVAL)
