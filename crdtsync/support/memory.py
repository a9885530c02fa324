"""How much memory this process may use for the sake of speed. By default it has none to spare."""

from __future__ import annotations

from crdtsync.support.portable.host import own_memory

_allowance = 0


def allow_memory(size: int) -> None:
    """Let checkpoints prefer speed to memory while the process has less than `size` bytes."""
    global _allowance
    _allowance = size


def is_within_allowance() -> bool:
    """Return whether the process's own memory, without mapped files, is below what `allow_memory` has set."""
    return _allowance > 0 and (size := own_memory()) is not None and size < _allowance
