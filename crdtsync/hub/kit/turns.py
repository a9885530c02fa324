"""Lets threads that compute on large pages run one after the other.

Only one of them can hold the GIL anyway.  Left alone, they would pass it between processors every millisecond, which
slows them all.  Nothing may rely on a turn for exclusion.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager

WAIT_SECONDS_MAX = 0.1  # a longer turn may be stuck, as in a user's transform

_turn = threading.RLock()


@contextmanager
def in_turn() -> Iterator[None]:
    """Run a block after the one that another thread is running.  The block should neither yield nor ask a system."""
    has_turn = _turn.acquire(timeout=WAIT_SECONDS_MAX)
    try:
        yield
    finally:
        if has_turn:
            _turn.release()
