"""Access control for gRPC: the rule of each method, and the identification of callers.

While access control is off, `Gate.caller` is None and handlers only keep callers out of the reserved buckets. A
loopback port without TLS then serves only the node's own user.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING, Any
from urllib.parse import unquote

from crdtsync.access import (
    ACTIONS,
    ADMINISTER_CLUSTER,
    ANONYMOUS,
    LOCAL,
    MANAGE_ACCESS,
    READ,
    READ_AUDIT,
    RESERVED_BUCKETS,
    VIEW_CLUSTER,
    VIEW_HUB,
    WRITE,
    Principal,
    Scope,
    guard_of,
)
from crdtsync.access.policy import EVERYTHING
from crdtsync.errors import Denied, StartingOver
from crdtsync.security.credentials import caller, node_certificate, peer_address
from crdtsync.security.loopback import distrust_caller, way_in

if TYPE_CHECKING:
    from crdtsync.node.node import Node
    from crdtsync.support.portable.socket_owners import Address

BY_KEY = ()  # any user may call it, and the handler checks or filters each key
ANY_USER = ()  # it reveals no keys or values
ALL_CONTENTS = (READ, VIEW_HUB, READ_AUDIT)
# The actions that each method needs. A method that is not listed is denied.
RULES: dict[str, tuple[str, ...]] = {
    "Data.Describe": ANY_USER,
    "Data.WaitFor": ANY_USER,
    "Data.Position": ANY_USER,
    "Data.SyncNow": ANY_USER,
    "Data.SyncState": BY_KEY,
    "Data.Apply": BY_KEY,
    "Data.ApplyStream": BY_KEY,
    "Data.Read": BY_KEY,
    "Data.Scan": BY_KEY,
    "Data.Calls": ANY_USER,  # and each call on the stream has the rule of its own method
    "Data.Sql": BY_KEY,
    "Data.Index": BY_KEY,
    "Data.Watch": BY_KEY,
    "Data.Consume": BY_KEY,
    "Data.Consumers": BY_KEY,
    "Local.Cache": (READ, WRITE),
    "Admin.Status": (VIEW_CLUSTER,),
    "Admin.Members": (VIEW_CLUSTER,),
    "Admin.ListRescue": (VIEW_CLUSTER,),  # and ALL_CONTENTS for the objects in the files
    "Admin.Join": (ADMINISTER_CLUSTER,),
    "Admin.Leave": (ADMINISTER_CLUSTER,),
    "Admin.Evict": (ADMINISTER_CLUSTER,),
    "Admin.ChangeBuckets": (ADMINISTER_CLUSTER,),
    "Admin.SetWorkers": (ADMINISTER_CLUSTER,),
    "Admin.ReplayRescue": (ADMINISTER_CLUSTER,),
    "Admin.DropRescue": (ADMINISTER_CLUSTER,),
    "Admin.Compact": (ADMINISTER_CLUSTER,),
    "Admin.Stop": (ADMINISTER_CLUSTER,),
    "Admin.Backup": ALL_CONTENTS,
    "Admin.Restore": ACTIONS,  # a backup can hold anything, including users and roles
    "Admin.GetAccess": (MANAGE_ACCESS,),
    "Admin.ChangeAccess": (MANAGE_ACCESS,),
    "Admin.TailAudit": (READ_AUDIT,),
    "Admin.VerifyAudit": (READ_AUDIT,),
}
RECHECK_INTERVAL = 1.0  # seconds after which an idle stream notices a revocation

_CALLER: ContextVar[Principal | None] = ContextVar("crdtsync_caller", default=None)  # each call is a task of its own
# The loopback port of the present call, until its caller is known to be the node's user.
_UNPROVEN_AT: ContextVar[Address | None] = ContextVar("crdtsync_unproven_at", default=None)
HANDLER_KINDS = ("unary_unary", "unary_stream", "stream_unary", "stream_stream")


def on_loopback(handler: Any, listener: Address) -> Any:
    """Return a method's handler for a loopback port without TLS. gRPC does not tell a call which port it came to."""
    kind = next(each for each in HANDLER_KINDS if getattr(handler, each))
    handle = getattr(handler, kind)

    async def call(request: Any, context: Any) -> Any:
        _UNPROVEN_AT.set(listener)
        return await handle(request, context)

    return handler._replace(**{kind: call})


def forget_caller() -> None:
    """Make the next call identify its caller again, in a task that runs several calls."""
    _CALLER.set(None)


class Gate:
    """Applies a node's guard to gRPC calls. Methods that take a context run on the event loop."""

    def __init__(self, node: Node) -> None:
        self.guard = guard_of(node)
        self._registry = self.guard.registry
        self._way_in = way_in(node.config, "for --token-file or connect(token=...)")
        self._revocations = None if node.tls is None else node.tls.revocations

    def admit(self, method: str, context: Any) -> bool:
        """Raise Denied unless the caller may use the method. Return False if access control is off."""
        who = self.caller(context)
        if who is None:
            return False
        self.guard.check_user(who, method)
        if method not in RULES:
            raise self.guard.denied(who, method)
        for action in RULES[method]:
            self.guard.check(who, action)
        return True

    def caller(self, context: Any) -> Principal | None:
        """Return the caller, or None while access control is off. Raises Denied, BadIdentity or Revoked."""
        if self._revocations is not None and self._revocations.times():
            self._revocations.check(node_certificate(context))
        if self._registry.policy.enabled:
            return self.identify(context)
        if (listener := _UNPROVEN_AT.get()) is not None:
            if reason := distrust_caller(peer_address(context), listener):
                raise Denied(reason, hint=self._way_in)
            _UNPROVEN_AT.set(None)
        return None

    def identify(self, context: Any) -> Principal:
        """Return the caller, even while access control is off."""
        who = _CALLER.get()
        if who is None:
            who = self._authenticate(context)
            if self.guard.enabled:  # otherwise an invalid token was ignored
                _CALLER.set(who)
        return who

    def _authenticate(self, context: Any) -> Principal:
        peer = unquote(context.peer() or "")
        header = next((value for key, value in context.invocation_metadata() or () if key == "authorization"), "")
        scheme, _, token = header.partition(" ")
        token = token.strip() if scheme.lower() == "bearer" else ""
        if peer.startswith("unix:"):
            if not token or not self.guard.enabled:
                return LOCAL
        elif self._registry.awaited:
            raise StartingOver("The node is joining a cluster, and does not have its access rules yet.")
        tls = b"ssl" in context.auth_context().get("transport_security_type", ())
        address = "" if peer.startswith("unix:") else peer.partition(":")[2]
        return self.guard.authenticate(token=token, identity=caller(context) if tls else None, address=address)

    def readable(self, context: Any, bucket: str, prefix: str = "") -> Scope:
        """Return the keys of a bucket that the caller may read. Raises Denied if none of them has the prefix."""
        who = self.caller(context)
        if who is None and bucket not in RESERVED_BUCKETS:
            return EVERYTHING
        return self.guard.readable(who or ANONYMOUS, bucket, prefix)
