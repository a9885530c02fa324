"""Turns an operator's request to add and drop bucket patterns into the node's new list of patterns."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from crdtsync.config import check_patterns
from crdtsync.errors import BadRequest, WaitTimeout
from crdtsync.membership.placement import normalized, subsumes

if TYPE_CHECKING:
    from crdtsync.node.node import Node


class BucketChanges:
    """Starts one change at a time, so that two operators do not undo each other's. Thread-safe."""

    def __init__(self, node: Node) -> None:
        self._node, self._lock = node, threading.Lock()

    def start(self, add: Sequence[str], drop: Sequence[str], force: bool) -> tuple[str, ...]:
        """Start a change and return the new patterns. Raises ConfigError, BadRequest, and as `Node.set_buckets`."""
        with self._lock:
            patterns = changed(self._node.local.holdings.own().wanted, add, drop)
            with suppress(WaitTimeout):  # it continues in the background
                self._node.set_buckets(patterns, force=force, timeout=0)
            return patterns


def changed(current: Sequence[str], add: Sequence[str], drop: Sequence[str]) -> tuple[str, ...]:
    """Return the patterns that remain after `drop`, with those of `add`. Raises ConfigError, BadRequest."""
    if not add and not drop:
        raise BadRequest("There is no pattern to add or drop.", hint="")
    check_patterns("add", add)
    check_patterns("drop", drop)
    kept = [pattern for pattern in current if not subsumes(drop, pattern)]
    for pattern in drop:
        if wider := [each for each in kept if subsumes([each], pattern)]:
            raise BadRequest(
                f"The node holds {pattern!r} as part of {wider[0]!r}, and a pattern cannot have exceptions.",
                hint="Name the buckets to keep with `crdtsync buckets set`.",
            )
        if pattern != "*" and not any(subsumes([pattern], each) for each in current):
            raise BadRequest(f"The node does not hold {pattern!r}.", hint="See `crdtsync buckets show`.")
    return normalized([*kept, *add])
