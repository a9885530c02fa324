"""Makes the node in this process hold a list of partitions. The parent and the children do this alike."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from crdtsync.errors import WaitTimeout
from crdtsync.membership.placement import PARTITION, RESERVED, normalized

if TYPE_CHECKING:
    from crdtsync.daemon.workers.setup import Partition
    from crdtsync.node.node import Node


class Holder:
    """`partitions` are those of the hub file. `give_up` stops the hub of the partition with that number."""

    def __init__(self, node: Node, partitions: Sequence[Partition], give_up: Callable[[int], None]) -> None:
        self._node, self._partitions, self._give_up = node, partitions, give_up

    def hold(self, buckets: Sequence[str]) -> None:
        """Start to hold exactly these of the partitions' buckets. Call it again until it has taken effect.

        Raises the errors of `Node.set_buckets`.
        """
        node, before = self._node, self._node.local.holdings.own().wanted
        staying = [pattern for pattern in before if not _is_placed(pattern)]
        going = [pattern for pattern in before if pattern.startswith(PARTITION) and pattern not in (*buckets, *staying)]
        # This node's member list may not show the next holder yet.
        staying += [bucket for bucket in going if not set(node.holders(bucket)) - {node.name}]
        after = normalized([*staying, *buckets])
        if after == before:
            return
        for number, partition in enumerate(self._partitions):
            if any(bucket in going and bucket not in after for bucket in partition):
                self._give_up(number)
        with suppress(WaitTimeout):  # the change continues
            node.set_buckets(after, timeout=0)


def _is_placed(pattern: str) -> bool:
    """Return whether a pattern is for the supervisor to add and drop. A reserved bucket is a child's first pattern."""
    return pattern.startswith((PARTITION, RESERVED)) and not pattern.endswith("*")
