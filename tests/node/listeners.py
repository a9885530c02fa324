"""Inspection of a node's change notifier."""

from __future__ import annotations

from crdtsync import Node


def listener_count(node: Node) -> int:
    """Return the number of watchers and waiters that are registered for changes."""
    with node._store.lock:
        return len(node.notifier._listeners) + sum(map(len, node.notifier._subscribers.values()))
