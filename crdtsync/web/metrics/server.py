"""A server for metrics and health checks alone, which can be opened to a network without exposing data."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING

from crdtsync.errors import Misuse
from crdtsync.listener.asgi import Listener
from crdtsync.node.health import Health
from crdtsync.node.node import Node
from crdtsync.web.addresses import check_metrics
from crdtsync.web.metrics.probes import Probes

if TYPE_CHECKING:
    from crdtsync.hub import Hub

log = logging.getLogger("crdtsync.metrics")


class MetricsServer:
    """Serves /metrics, /livez and /readyz for one node. Call `start` and `close`, or use it as a context manager."""

    def __init__(
        self, node: Node, address: str, insecure: bool = False, health: Callable[[], Health] | None = None
    ) -> None:
        """`address` is host:port, where port 0 picks a free port. `insecure` allows a non-loopback address.

        `health` replaces `node.health` when readiness depends on more than the node. It must not block.

        Raises ConfigError or InsecureAddress.
        """
        check_metrics(address, insecure)
        self._listen, self._node = address, node
        self._probes = Probes(health or node.health)
        self._probes.add_node(node)
        self._listener: Listener | None = None

    @property
    def address(self) -> str:
        """Return the host:port being listened on, or "" before `start` and after `close`."""
        return self._listener.bound_address if self._listener else ""

    def add_hub(self, hub: Hub) -> None:
        """Export the metrics of a hub that runs on the node, too."""
        self._probes.add_hub(hub)

    def start(self) -> None:
        """Start listening. Raises ListenFailed, or Misuse if the server is already running."""
        if self._listener is not None:
            raise Misuse("The metrics server is already running.")
        self._listener = Listener(self._probes, self._listen, "Metrics")
        log.info("%s: metrics on http://%s/metrics", self._node.name, self.address)

    def close(self) -> None:
        """Stop listening. Idempotent."""
        listener, self._listener = self._listener, None
        if listener is not None:
            listener.close()

    def __enter__(self) -> MetricsServer:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
