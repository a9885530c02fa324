"""Detects that this process is a forked child of the one that opened a store."""

from __future__ import annotations

from crdtsync.errors import Forked
from crdtsync.support.portable.processes import after_fork_in_child


class Forks:
    """Counts the forks that led to this process. Comparing a number is cheaper than calling getpid."""

    generation = 0

    @classmethod
    def count(cls) -> None:
        """Count a fork. Runs in every forked child."""
        cls.generation += 1


after_fork_in_child(Forks.count)


def check_fork(generation: int) -> None:
    """Raise Forked when the process has forked since `generation` was taken."""
    if generation != Forks.generation:
        raise Forked("This process was forked after the store was opened; only the parent may use it.")
