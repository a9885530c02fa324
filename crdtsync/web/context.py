"""What handlers work with: the server's `Context`, and one request's `Call`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar

from starlette.requests import Request

from crdtsync.access import ANONYMOUS, Guard, Principal, guard_of
from crdtsync.asgi import App
from crdtsync.errors import Denied, NotOffered, Unavailable
from crdtsync.node.health import Health
from crdtsync.node.node import Node
from crdtsync.threads import ThreadPool
from crdtsync.web.logins import Logins
from crdtsync.web.metrics.probes import Probes
from crdtsync.web.routing import PUBLIC, SIGNED_IN, Route

if TYPE_CHECKING:
    from crdtsync.hub import Hub

P = ParamSpec("P")
T = TypeVar("T")
THREADS = 16  # for handlers; metrics and health checks do not wait for them
QUERY_THREADS = 4  # for SQL queries, so that slow ones hold up no other request
STOPPING = "The server is stopping."


class Context:
    """What a server serves. The node and hub are added once they exist, because health checks must answer before."""

    def __init__(self) -> None:
        self.unready = "The store is being opened and verified."  # why only probes are answered; empty when serving
        self.hub: Hub | None = None
        self.webhooks: App | None = None
        self.probes, self.logins = Probes(self.health), Logins()
        self.streams: set[Callable[[], None]] = set()  # wakes each open stream
        self.pool = ThreadPool(THREADS, "crdtsync-http-call")
        self.query_pool = ThreadPool(QUERY_THREADS, "crdtsync-http-sql")
        self._opened: tuple[Node, Guard] | None = None

    def add_node(self, node: Node) -> None:
        """Report on the node, which may still be joining and so lack the cluster's access rules."""
        self.probes.add_node(node)
        self._opened, self.unready = (node, guard_of(node)), "The client API is not being served yet."

    def add_hub(self, hub: Hub) -> None:
        self.probes.add_hub(hub)
        self.hub, self.webhooks = hub, hub.webhook_app()

    def serve(self) -> None:
        """Begin to answer requests other than probes."""
        self.unready = ""

    def stop(self) -> None:
        """Refuse further requests other than probes, end the streams and write the audit log."""
        self.unready = STOPPING
        for wake in list(self.streams):
            wake()
        if self._opened is not None and not self._opened[0].closed:
            self._opened[1].audit.flush(counts=True)

    def serving(self) -> tuple[Node, Guard]:
        """Return the node and its guard. Raises Unavailable."""
        if self.unready or self._opened is None:
            raise Unavailable(self.unready)
        return self._opened

    def health(self) -> Health:
        now = Health(True, True, ()) if self._opened is None else self._opened[0].health()
        return Health(now.alive, False, (self.unready,)) if now.ready and self.unready else now


class Call:
    """One request that has passed its route's rule: the first argument of every handler."""

    def __init__(self, context: Context, route: Route, request: Request) -> None:
        """Raises Unavailable, Unauthenticated or Denied."""
        self.context, self.route, self.request = context, route, request
        self.node, self.guard = context.serving()
        self.details: dict[str, Any] = {}
        self.principal = self.authorize()

    def authorize(self) -> Principal:
        """Check the credentials and the route's rule. A stream repeats this, so that a revocation or logout ends it."""
        self.context.serving()
        try:
            who = self.context.logins.principal(self.guard, self.request)
        except Denied:
            if self.route.rule != PUBLIC:
                raise
            return ANONYMOUS._replace(address=self.request.client.host if self.request.client else "")
        if self.route.per_key or self.route.rule == SIGNED_IN:
            self.guard.check_valid(who)
        elif self.route.rule != PUBLIC:
            self.guard.check(who, self.route.rule)
        return who

    @property
    def hub(self) -> Hub:
        """The running hub. Raises NotOffered."""
        if self.context.hub is None:
            raise no_hub()
        return self.context.hub

    @property
    def who(self) -> str:
        """The caller's name."""
        return self.principal.name

    def note(self, **details: Any) -> None:
        """Add names (never values) to this request's audit entry. `target` or `ids` give its target."""
        self.details.update(details)

    def run(self, work: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> asyncio.Future[T]:
        """Run a blocking call off the event loop."""
        return asyncio.get_running_loop().run_in_executor(self.context.pool, partial(work, *args, **kwargs))

    def run_query(self, work: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> asyncio.Future[T]:
        """Like `run`, for the work of a SQL query."""
        return asyncio.get_running_loop().run_in_executor(self.context.query_pool, partial(work, *args, **kwargs))


def no_hub() -> NotOffered:
    return NotOffered("This node runs no hub.", hint="Start it with --hub FILE.")
