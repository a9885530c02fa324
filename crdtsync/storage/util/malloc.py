"""Returns freed memory to the OS. glibc's malloc keeps all free memory below a live block, in every thread's arena."""

from __future__ import annotations

import ctypes

_trim = getattr(ctypes.CDLL(None), "malloc_trim", None)  # only glibc has it


def malloc_trim() -> None:
    """Call malloc_trim, if available. It takes a few milliseconds, during which other threads can run."""
    if _trim is not None:
        _trim(0)
