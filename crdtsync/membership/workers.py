"""The names of workers: members that another member, their parent, runs in child processes on its own machine.

A worker's name is its parent's with a suffix, so every member can tell workers apart without being told.

RULE: a worker uses its parent's certificate, and no other certificate is valid for its name.
RULE: a worker has no vote and does not count towards a majority, or the machine with the most cores would decide alone.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

FOLDER = "workers"  # in a node's directory; it has a store for each worker, named by its number
_SEPARATOR = "~worker-"
_NAME = re.compile(rf"(.+){_SEPARATOR}([1-9][0-9]*)", re.DOTALL)


def worker_name(parent: str, number: int) -> str:
    """Return the name of a node's worker. The node itself is worker 1, so its children count from 2."""
    return f"{parent}{_SEPARATOR}{number}"


def parent_of(name: str) -> str:
    """Return the name of a worker's parent. Any other name is returned as it is."""
    match = _NAME.fullmatch(name) if _SEPARATOR in name else None
    return name if match is None else match[1]


def is_worker(name: str) -> bool:
    """Return whether a member's name is that of a worker."""
    return parent_of(name) != name


def worker_number(name: str) -> int:
    """Return the number in a worker's name, and 1 for any other name."""
    return int(name.rpartition(_SEPARATOR)[2]) if is_worker(name) else 1


def workers_of(parent: str, names: Iterable[str]) -> list[str]:
    """Return the workers of `parent` among these names, ordered by their numbers."""
    return sorted((name for name in names if name != parent and parent_of(name) == parent), key=worker_number)


def without_workers(names: Iterable[str]) -> list[str]:
    """Return the names that are not those of workers."""
    return [name for name in names if not is_worker(name)]
