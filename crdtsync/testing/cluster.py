"""A cluster of real nodes in one process, with in-memory stores and a network that a test can partition."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack
from functools import partial
from typing import TYPE_CHECKING, Any, Self, overload

import crdtsync
from crdtsync.errors import ConfigError, JoinError, Misuse
from crdtsync.testing.convergence import converged, differences

if TYPE_CHECKING:
    from crdtsync import Config, Node
    from crdtsync.transport.memory import MemoryTransport

    Group = Node | int | Iterable[Node | int]

# Short intervals, so that a healed cluster converges in a fraction of a second.
DEFAULTS: dict[str, Any] = {"reconnect_max": 0.05, "pull_interval": 0.1, "heartbeat_interval": 0.1}
RESERVED = ("name", "listen", "advertise", "join", "transport", "role")
MEMBERS_ONLY = ("bootstrap_expect", "new_cluster", "edge_roles")
POLL_INTERVAL = 0.005  # s


class Cluster(Sequence["Node"]):
    """A sequence of `size` nodes named node0, node1, ...; a context manager that closes them.

    `settings` are those of `crdtsync.open` and apply to every node.  Raises ConfigError, JoinError.
    """

    def __init__(self, size: int = 3, **settings: Any) -> None:
        from crdtsync.support.real_dates import real_dates

        with real_dates():  # this may load the kernels
            from crdtsync.transport.memory import MemoryNetwork

        if type(size) is not int or size < 1:
            raise ConfigError(f"The size of a cluster is {size!r}; it must be an integer of at least 1.", hint="")
        _check_settings(settings)
        self._settings = DEFAULTS | settings
        self._transports: dict[Node, MemoryTransport] = {}
        self._network = MemoryNetwork()
        self._nodes: list[Node] = []
        self._groups: list[list[Node]] = []  # the current partition; empty when there is none
        with ExitStack() as opened:
            for index in range(size):
                seeds = [first.address for first in self._nodes[:1]]
                own: dict[str, Any] = {"name": f"node{index}", "listen": "127.0.0.1:0", "join": seeds}
                opened.enter_context(self._open(self._settings | own))
            timeout = self[0].config.join_timeout
            if not _wait(self._formed, timeout):
                raise JoinError(f"The {size} nodes did not form a cluster within {timeout:g} s.")
            self._opened = opened.pop_all()

    @overload
    def __getitem__(self, index: int) -> Node: ...
    @overload
    def __getitem__(self, index: slice) -> list[Node]: ...
    def __getitem__(self, index: int | slice) -> Node | list[Node]:
        return self._nodes[index]

    def __len__(self) -> int:
        return len(self._nodes)

    def __repr__(self) -> str:
        partition = f", partitioned into {self._describe_partition()}" if self._groups else ""
        return f"<crdtsync test cluster of {len(self)}{partition}>"

    def add_edge(self, name: str = "", buckets: str | Sequence[str] = (), **settings: Any) -> Node:
        """Add an edge node that holds `buckets` (default: all) and may use any member, and return it.

        It becomes the last node of the sequence, and is named edge<index> by default. During a partition it joins the
        first node's group. It has the cluster's settings, except those of members, and `settings` override them.
        """
        _check_settings(settings)
        shared = {key: value for key, value in self._settings.items() if key not in MEMBERS_ONLY}
        seeds = [node.address for node in self if node.address]
        own = {"name": name or f"edge{len(self)}", "role": "edge", "join": seeds, "buckets": buckets}
        node = self._opened.enter_context(self._open(shared | settings | own))
        if self._groups:
            self.partition(*([*side, node] if self[0] in side else side for side in self._groups))
        return node

    def partition(self, *groups: Group) -> None:
        """Cut all links between the groups, replacing any earlier partition.

        A group is a node, an index, or a list of these.  The nodes that are not named form one more group, so
        `partition(0)` isolates the first node.  Raises Misuse for an unknown or repeated node, or a single group.
        """
        sides = [self._resolve(group) for group in groups]
        named = [node for side in sides for node in side]
        if repeated := [node.name for node in self if named.count(node) > 1]:
            raise Misuse(f"The partition names {', '.join(repeated)} more than once.", hint="Put a node in one group.")
        sides = [side for side in [*sides, [node for node in self if node not in named]] if side]
        if len(sides) < 2:
            raise Misuse("A partition needs at least two groups.", hint="partition(0) isolates the first node.")
        self._network.partition([[self._transports[node].address for node in side] for side in sides])
        self._groups = sides

    def heal(self) -> None:
        """End the partition.  The nodes reconnect in the background: follow with `wait_converged`."""
        self._network.heal()
        self._groups = []

    def wait_converged(self, timeout: float = 10.0, *, nodes: Group | None = None) -> None:
        """Wait until all open nodes, or the given `nodes`, have the same writes in the buckets that they hold.

        Raises AssertionError after `timeout` seconds, with the nodes that are behind and the keys that differ.
        """
        __tracebackhide__ = True  # pytest then points at the caller's line
        chosen = [node for node in self if not node.closed] if nodes is None else self._resolve(nodes)
        if _wait(partial(converged, chosen), timeout):
            return
        lines = [f"The cluster did not converge within {timeout:g} s."]
        if sum(any(node in chosen for node in side) for side in self._groups) > 1:
            lines.append(f"It is partitioned into {self._describe_partition()}. Call heal() first.")
        raise AssertionError("\n".join([*lines, *differences(chosen)]))

    def close(self) -> None:
        """Close every node."""
        self._opened.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _open(self, settings: dict[str, Any]) -> Node:
        from crdtsync.transport.memory import MemoryTransport

        made: list[MemoryTransport] = []

        def transport(config: Config) -> MemoryTransport:
            made.append(MemoryTransport(config, self._network))
            return made[0]

        node = crdtsync.open(None, transport=transport, **settings)
        self._nodes.append(node)
        self._transports[node] = made[0]
        return node

    def _formed(self) -> bool:
        """Whether every node knows all the others as members, so that any side of a partition can link up."""
        states = ([member["state"] for member in node.members().values()] for node in self)
        return len(self) == 1 or all(known == ["member"] * len(self) for known in states)

    def _resolve(self, group: Group) -> list[Node]:
        if isinstance(group, Iterable) and not isinstance(group, str | crdtsync.Node):
            return [self._node(each) for each in group]
        return [self._node(group)]

    def _node(self, wanted: Any) -> Node:
        if type(wanted) is int and -len(self) <= wanted < len(self):
            return self[wanted]
        if wanted in self._nodes:
            return self[self._nodes.index(wanted)]
        hint = f"Pass one of its nodes, or an index from 0 to {len(self) - 1}."
        raise Misuse(f"{wanted!r} is not a node of this cluster.", hint=hint)

    def _describe_partition(self) -> str:
        return " | ".join(", ".join(node.name for node in side) for side in self._groups)


def _check_settings(settings: dict[str, Any]) -> None:
    if reserved := [name for name in RESERVED if name in settings]:
        raise ConfigError(f"A test cluster sets {', '.join(reserved)} itself.", hint="Leave the setting out.")


def _wait(condition: Callable[[], bool], timeout: float) -> bool:
    from crdtsync.support.clock import monotonic  # not at the top: pytest loads this module in every project

    deadline = monotonic() + timeout
    while not condition():
        if monotonic() >= deadline:
            return False
        time.sleep(POLL_INTERVAL)
    return True
