"""A cluster of real nodes that hold different buckets. Its replication links are in memory, and can be cut."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any

import crdtsync
from crdtsync.errors import WaitTimeout
from crdtsync.service.directory import endpoints
from crdtsync.transport.memory import MemoryNetwork, MemoryTransport
from tests.client.conftest import DEADLINE
from tests.system.integration.waiting import until

QUICK = {"heartbeat_interval": 0.05, "pull_interval": 0.05, "reconnect_max": 0.05, "close_timeout": 0.2}


class Split:
    """Members by name. Each is given the patterns of its buckets."""

    def __init__(self, stack: ExitStack, **patterns: Sequence[str]) -> None:
        self._stack, self._network = stack, MemoryNetwork()
        self.nodes: dict[str, crdtsync.Node] = {}
        self.servers: dict[str, crdtsync.Server] = {}
        for name, buckets in patterns.items():
            seeds = [node.address for node in self.nodes.values()][:1]
            self.nodes[name] = stack.enter_context(crdtsync.open(
                None, transport=partial(MemoryTransport, network=self._network), name=name, listen="127.0.0.1:0",
                join=seeds, buckets=buckets, **QUICK,
            ))  # fmt: skip
        self.settle()

    def __getitem__(self, name: str) -> crdtsync.Node:
        return self.nodes[name]

    def settle(self) -> None:
        """Wait until no bucket is moving, and all members agree on the placement."""

        def settled() -> bool:
            views = [node.status() for node in self.nodes.values()]
            first = views[0]["placement"]["members"]
            moving = any(holding["loading"] or holding["dropping"] for holding in first.values())
            members = all(each["state"] == "member" for view in views for each in view["members"].values())
            agreed = all(view["placement"]["members"] == first for view in views)
            return members and agreed and not moving and len(first) == len(views)

        until(settled, what="a settled placement")

    def serve(self, *names: str, **settings: Any) -> None:
        """Serve these members, or all, and wait until every member knows their addresses."""
        for name in names or self.nodes:
            server = self.servers[name] = self._stack.enter_context(
                crdtsync.serve(self[name], stop_grace=0.1, **settings)
            )
            for node in self.nodes.values():
                until(lambda: endpoints(node, [name])[0].address == server.address, what="the address")  # noqa: B023

    def connect(self, name: str, **settings: Any) -> crdtsync.Client:
        """Return a client that is given only this member's address."""
        chosen = {"timeout": DEADLINE, "attempt_timeout": DEADLINE, "backoff_max": 0.05} | settings
        return self._stack.enter_context(crdtsync.connect(self.servers[name].address, **chosen))

    def hold(self, name: str, *patterns: str) -> None:
        """Change a member's buckets, and wait until all members know."""
        self[name].set_buckets(patterns, timeout=DEADLINE)
        self.settle()

    def begin(self, name: str, *patterns: str) -> None:
        """Start to change a member's buckets."""
        with suppress(WaitTimeout):
            self[name].set_buckets(patterns, timeout=0)

    def isolate(self, name: str) -> None:
        """Cut a member's replication links."""
        others = [node.address for other, node in self.nodes.items() if other != name]
        self._network.partition([[self[name].address], others])

    def heal(self) -> None:
        """Restore all links."""
        self._network.heal()
