"""The network between the demo's nodes. Each node has one proxy for inbound and one for outbound connections.

Partitioning a node cuts both. Inbound proxies alone would not do: they cannot identify the caller, so blocking one
node's outbound connections would also separate the other nodes from each other.
"""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.devtools.demo.proxy import Proxy


class ProxyNetwork:
    """Loopback proxies with stable addresses. The nodes behind them may restart on other ports."""

    def __init__(self, names: Sequence[str]) -> None:
        self.inbound = {name: Proxy() for name in names}
        self.outbound = {name: Proxy(connect=True) for name in names}

    def address(self, name: str) -> str:
        """Return the address that a node advertises, which is that of its inbound proxy."""
        return self.inbound[name].address

    def outbound_address(self, name: str) -> str:
        """Return the address of a node's outbound proxy."""
        return self.outbound[name].address

    def set_target(self, name: str, address: str) -> None:
        """Point a node's inbound proxy at `address`."""
        self.inbound[name].target = address

    def cut(self, name: str) -> None:
        """Partition a node: reset its connections and refuse new ones in both directions."""
        self.inbound[name].cut()
        self.outbound[name].cut()

    def heal(self, name: str) -> None:
        """Allow connections to and from a node again."""
        self.inbound[name].heal()
        self.outbound[name].heal()

    def close(self) -> None:
        """Reset every connection and stop listening."""
        for proxy in (*self.inbound.values(), *self.outbound.values()):
            proxy.close()
