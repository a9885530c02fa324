"""Sets up the allocators of a process that runs a hub."""

from __future__ import annotations

from crdtsync.hub.kit import compiled
from crdtsync.support.portable.allocators import tune_malloc


def tune_allocators() -> None:
    """Call it before the process starts threads."""
    if compiled.AVAILABLE:
        compiled.native.use_huge_pages()
    tune_malloc()
