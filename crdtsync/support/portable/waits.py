"""Fits a timeout to what the system's locks, queues and sockets accept."""

from __future__ import annotations

import sys
import threading

# Windows counts a wait in 31 bits of milliseconds, which are 24 days.  Python raises OverflowError for a longer one.
WAIT_SECONDS_MAX = 2_000_000.0 if sys.platform == "win32" else threading.TIMEOUT_MAX


def waitable(seconds: float | None) -> float | None:
    """Return a timeout, or None for no limit if it is longer than the system can count."""
    return None if seconds is None or seconds > WAIT_SECONDS_MAX else seconds
