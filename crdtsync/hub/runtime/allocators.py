"""Sets up the allocators of a process that runs a hub."""

from __future__ import annotations

from crdtsync.hub._native import use_huge_pages
from crdtsync.support.portable.allocators import tune_malloc


def tune_allocators() -> None:
    """Call it before the process starts threads."""
    use_huge_pages()
    tune_malloc()
