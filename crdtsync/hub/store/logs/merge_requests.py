"""Lets a node that does not merge find out when all edits that it has read from a system so far are merged.

The node stores a request after those edits, so the node that merges cannot see the request without them.  That node
deletes the request when it has merged all links that have arrived.
"""

from __future__ import annotations

from collections.abc import Set

from crdtsync.hub.store import state
from crdtsync.hub.store.state import Rows

REQUESTS = state.ROOT + "merge-requests/"  # + system
ANSWERED = state.ROOT + "merge-requests-answered"  # a hub of 0.7.0 makes requests only if it finds this


def is_open(rows: Rows, system: str) -> bool:
    return rows.get(REQUESTS + system) is not None


def renew(rows: Rows, system: str) -> bool:
    """Make a request unless the system's last one is still open.  Returns whether it has made one."""
    if is_answered := not is_open(rows, system):
        rows.put(REQUESTS + system, True)
    return is_answered


def begin_answering(rows: Rows) -> None:
    if not rows.get(ANSWERED):
        rows.put(ANSWERED, True)


def answer(rows: Rows, unfinished: Set[str]) -> None:
    """Call it when all links are merged, except those of the `unfinished` systems."""
    for system in [system for system, _ in rows.items(REQUESTS) if system not in unfinished]:
        rows.delete(REQUESTS + system)
