"""Lets a busy process use its freed memory again, instead of having the system clear new pages for it.

Each page of events, round of requests and checkpoint needs as much memory as the one before has just freed.
"""

from __future__ import annotations

import os

from crdtsync.support.portable.host import c_function

# The parameters of glibc's `mallopt`.
TRIM_THRESHOLD, MMAP_THRESHOLD, ARENA_MAX = -1, -3, -8
KEPT_BYTES = 64 << 20  # that are free, at the end of the heap
HEAP_BLOCK_BYTES_MAX = 32 << 20  # a larger block is mapped by itself, and goes back to the system at once
_trim = c_function("malloc_trim")  # only glibc has it


def tune_malloc() -> None:
    """It works best before threads are started. What the environment says of glibc's allocator has precedence."""
    is_set = "glibc.malloc." in os.environ.get("GLIBC_TUNABLES", "") or any(map(_is_about_malloc, os.environ))
    if c_function("gnu_get_libc_version") and not is_set:
        mallopt = c_function("mallopt")
        mallopt(ARENA_MAX, 1)  # or each thread would keep its own free memory.  Most allocations hold the GIL
        mallopt(MMAP_THRESHOLD, HEAP_BLOCK_BYTES_MAX)
        mallopt(TRIM_THRESHOLD, KEPT_BYTES)


def malloc_trim() -> None:
    """Return freed memory to the system, since glibc keeps all of it that lies below a live block.

    It takes a few milliseconds, during which other threads can run.
    """
    if _trim is not None:
        _trim(0)


def _is_about_malloc(variable: str) -> bool:
    return variable.startswith("MALLOC_")
