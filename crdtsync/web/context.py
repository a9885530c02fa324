"""What handlers work with: the server's `Context`, and one request's `Call`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar

from starlette.requests import Request

from crdtsync.access import ANONYMOUS, Guard, Principal, Scope, guard_of
from crdtsync.errors import Denied, NotOffered, Unavailable
from crdtsync.listener.asgi import CONNECTION_NOTES, PEER_CERTIFICATE, App, Message
from crdtsync.node.health import Health
from crdtsync.node.node import Node
from crdtsync.security.identity import EDGE, client_in
from crdtsync.security.loopback import distrust_caller, way_in
from crdtsync.security.revocations import NodeCertificate
from crdtsync.support.threads import ThreadPool
from crdtsync.web.limits import UserLimits
from crdtsync.web.logins import Logins, address_of, bearer_token
from crdtsync.web.metrics.probes import Probes
from crdtsync.web.routing import PUBLIC, SIGNED_IN, Route
from crdtsync.web.settings import WebSettings

if TYPE_CHECKING:
    from crdtsync.access.provider import Provider
    from crdtsync.hub import Hub

P = ParamSpec("P")
T = TypeVar("T")
THREADS = 16  # for handlers; metrics and health checks do not wait for them
QUERY_THREADS = 4  # for SQL queries, so that slow ones hold up no other request
STOPPING = "The server is stopping."
NOBODY = ("127.0.0.1", 0)  # the address of a client that left before it was accepted


class Context:
    """What a server serves. The node and hub are added once they exist, because health checks must answer before."""

    def __init__(self, settings: WebSettings | None = None) -> None:
        """Raises ConfigError."""
        self.settings = settings or WebSettings()
        self.provider, self.limits = _provider_of(self.settings), UserLimits(self.settings)
        self.unready = "The store is being opened and verified."  # why only probes are answered; empty when serving
        self.is_loopback = False  # whether the server listens on a loopback address
        self.hub: Hub | None = None
        self.webhooks: App | None = None
        self.probes, self.logins = Probes(self.health), Logins()
        self.probes.add_users(self.limits, self.provider)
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

    def check_certificate(self, scope: Message) -> None:
        """Raise Revoked if a request comes with the certificate of a removed node, whatever else it presents."""
        details = scope.get("state", {}).get(PEER_CERTIFICATE)
        if details and self._opened is not None and (tls := self._opened[0].tls) is not None:
            tls.revocations.check(NodeCertificate.of_details(details))

    def check_own_user(self, scope: Message) -> None:
        """Raise Denied if another user of the machine calls on loopback, where no login would keep that user out."""
        if not self.is_loopback or self.serving()[1].enabled:
            return
        certificate = scope["state"].get(PEER_CERTIFICATE)
        if (reason := distrust(scope)) and (certificate is None or client_in(certificate).role == EDGE):
            use = "for the console or the header `Authorization: Bearer TOKEN`"
            raise Denied(reason, hint=way_in(self.serving()[0].config, use))

    def check_enforced(self) -> None:
        """Raise Unavailable if end users could log in and access control is off, which would let everyone in."""
        if self.provider is not None and not self.serving()[1].enabled:
            raise Unavailable(
                "login_keys is set and access control is off, so the API is closed.",
                hint="Create the roles of end users, then run `crdtsync access enable`.",
            )

    def close(self) -> None:
        """End its threads."""
        self.pool.shutdown(wait=False)
        self.query_pool.shutdown(wait=False)
        if self.provider is not None:
            self.provider.close()

    def health(self) -> Health:
        now = Health(True, True, ()) if self._opened is None else self._opened[0].health()
        return Health(now.alive, False, (self.unready,)) if now.ready and self.unready else now


def distrust(scope: Message) -> str:
    """Return why a request on loopback is not known to come from the node's user, or ""."""
    notes: dict[str, str] = scope["state"][CONNECTION_NOTES]
    if "distrust" not in notes:
        notes["distrust"] = distrust_caller(scope["client"] or NOBODY, scope["server"])
    return notes["distrust"]


def _provider_of(settings: WebSettings) -> Provider | None:
    if not settings.login_keys:
        return None
    from crdtsync.access.provider import Provider

    return Provider(settings.login_keys, settings.login_issuer, settings.login_audience, settings.login_roles)


class Call:
    """One request that has passed its route's rule: the first argument of every handler."""

    def __init__(self, context: Context, route: Route, request: Request, end_user: Principal | None = None) -> None:
        """Raises Unavailable, Unauthenticated or Denied."""
        self.context, self.route, self.request = context, route, request
        self.node, self.guard = context.serving()
        self.details: dict[str, Any] = {}
        self._end_user = end_user
        self._readable: dict[tuple[str, str], list[str]] = {}  # the last prefixes that `readable` found
        self.principal = self.authorize()

    @classmethod
    async def begin(cls, context: Context, route: Route, request: Request) -> Call:
        """Return the call of a request. An end user's token is verified here, once, which may wait for its key."""
        if route.per_key:
            await context.serving()[0].local.start_gate.wait_async()
        token, end_user = bearer_token(request), None
        if context.provider is not None and "." in token:  # the cluster's own tokens have none
            end_user = await context.serving()[1].authenticate_end_user(context.provider, token, address_of(request))
        return cls(context, route, request, end_user)

    def authorize(self) -> Principal:
        """Check the credentials and the route's rule. A stream repeats this, so that a revocation or logout ends it."""
        self.context.serving()
        self.context.check_certificate(self.request.scope)
        self.context.check_enforced()
        self.context.check_own_user(self.request.scope)
        if self._end_user is not None:
            self.guard.check_valid(who := self._end_user)
        else:
            try:
                who = self.context.logins.principal(self.guard, self.request)
            except Denied:
                if self.route.rule != PUBLIC:
                    raise
                return ANONYMOUS._replace(address=address_of(self.request))
        if self.route.per_key or self.route.rule == SIGNED_IN:
            self.guard.check_valid(who)
        elif self.route.rule != PUBLIC:
            self.guard.check(who, self.route.rule)
        return who

    def readable(self, bucket: str, prefix: str = "") -> Scope:
        """As `Guard.readable`, for a stream. Raises AccessWithdrawn once an end user may read less than before."""
        scope = self.guard.readable(self.principal, bucket, prefix)
        if self._end_user is not None:
            for earlier in self._readable.get((bucket, prefix), ()):
                if not earlier.startswith(scope.prefixes):
                    raise self.guard.withdrawn(self.principal, bucket, earlier)
            self._readable[bucket, prefix] = scope.within(prefix)
        return scope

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
