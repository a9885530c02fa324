"""What handlers work with: the server's `Context`, and one request's `Call`."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from starlette.requests import Request

from crdtsync.asgi import App
from crdtsync.errors import NotOffered, Unavailable
from crdtsync.node.health import Health
from crdtsync.node.node import Node
from crdtsync.web.metrics.probes import Probes
from crdtsync.web.routing import Route

if TYPE_CHECKING:
    from crdtsync.hub import Hub

OPENING = "The store is being opened and verified."


class Context:
    """What a server serves. The node and hub are added once they exist, because health checks must answer before."""

    def __init__(self, unready: Callable[[], str] = lambda: "") -> None:
        """`unready` returns a reason, besides the node's own, why the process is not ready."""
        self.node: Node | None = None
        self.hub: Hub | None = None
        self.webhooks: App | None = None
        self.probes, self._unready = Probes(self.health), unready

    def add_node(self, node: Node) -> None:
        self.probes.add_node(node)
        self.node = node

    def add_hub(self, hub: Hub) -> None:
        self.probes.add_hub(hub)
        self.hub, self.webhooks = hub, hub.webhook_app()

    def health(self) -> Health:
        if self.node is None:
            return Health(True, False, (OPENING,))
        now = self.node.health()
        return Health(now.alive, False, (reason,)) if now.ready and (reason := self._unready()) else now


class Call:
    """One request to a route: the first argument of every handler."""

    def __init__(self, context: Context, route: Route, request: Request) -> None:
        if context.node is None:
            raise Unavailable(OPENING)
        self.context, self.route, self.request, self.node = context, route, request, context.node
        self.details: dict[str, Any] = {}

    @property
    def hub(self) -> Hub:
        """The running hub. Raises NotOffered."""
        if self.context.hub is None:
            raise NotOffered("This node runs no hub.", hint="Start it with --hub FILE.")
        return self.context.hub

    @property
    def who(self) -> str:
        """The caller's name, as the audit log records it."""
        return "anonymous"

    def note(self, **details: Any) -> None:
        """Add names (never values) to the audit record of this request."""
        self.details.update(details)
