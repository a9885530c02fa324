"""The findings of `hub check` about a limit on connections."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from crdtsync.hub.connector import Problem

SPARE = 2  # connections for the application and for a command, beside those of the running hub


def shortage(subject: str, limit: int, needed: int, remedy: Callable[[int], str], used: int = 0) -> Iterator[Problem]:
    """Yield a problem if a limit is too low.  Others hold `used` connections.  `remedy` words a rise by so many."""
    if (lacking := needed + SPARE + used - limit) <= 0:
        return
    others = f", of which others use {used}" if used else ""
    rest = "" if limit < needed else " That leaves too few for the application and for commands."
    message = f"{subject} allows {limit} connections{others}, and the hub needs {needed}.{rest} {remedy(lacking)}"
    yield Problem(message, key="connections", warning=limit >= needed)
