"""The Admin calls that manage access control and read the audit log."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from crdtsync.access import MANAGE_ACCESS, Principal
from crdtsync.access.audit import timestamp
from crdtsync.access.chain import Head
from crdtsync.access.policy import BUILT_IN_ROLES, Rule
from crdtsync.access.registry import Registry
from crdtsync.errors import BadRequest, CrdtsyncError, Misuse
from crdtsync.service.interceptor import Interceptor, read
from crdtsync.transport.pb import admin_pb2 as pb

if TYPE_CHECKING:
    from crdtsync.service.gate import Gate
    from crdtsync.service.workers import Workers

TAIL_DEFAULT = 50


class AccessAdmin:
    """The handlers. Requests and responses are bytes."""

    def __init__(self, gate: Gate, calls: Interceptor, workers: Workers) -> None:
        self._gate, self._calls, self._workers = gate, calls, workers
        self._registry, self._audit = gate.guard.registry, gate.guard.audit

    def handlers(self) -> dict[str, Any]:
        """Return {method name: unwrapped unary handler}."""
        return {"GetAccess": self.get, "ChangeAccess": self.change, "TailAudit": self.tail, "VerifyAudit": self.verify}

    async def get(self, data: bytes, context: Any) -> bytes:
        """Return the policy, without the digests of tokens."""
        read(pb.GetAccessRequest, data)
        policy = self._registry.policy
        tokens = sorted(policy.tokens.values(), key=lambda token: (token.user, token.created, token.id))
        described = {
            "enabled": policy.enabled,
            "users": [{"name": name, "roles": roles} for name, roles in policy.users.items()],
            "roles": [
                {"name": name, "built_in": name in BUILT_IN_ROLES, "rules": [rule._asdict() for rule in rules]}
                for name, rules in policy.all_roles.items()
            ],
            "blocked": sorted(policy.blocked),
            "tokens": [
                {"id": each.id, "user": each.user, "created": _time(each.created), "expires": _time(each.expires)}
                for each in tokens
            ],
        }
        return self._calls.serialize(pb.GetAccessResponse(json=json.dumps(described)))

    async def change(self, data: bytes, context: Any) -> bytes:
        """Make one change. It is recorded even while access control is off."""
        request = read(pb.ChangeAccessRequest, data)
        changing = self._workers.run_admin(self._change, self._gate.identify(context), request)
        return self._calls.serialize(await self._calls.run_detached("Admin.ChangeAccess", changing))

    def _change(self, who: Principal, request: pb.ChangeAccessRequest) -> pb.ChangeAccessResponse:
        action, target, detail, apply = _plan(self._registry, request)
        response, begun = pb.ChangeAccessResponse(), self._audit.begin(who, action, target)
        try:
            if action == "access.enable":
                self._check_keeps_access(who)
            if (created := apply()) is not None:
                response.token, response.token_id = created[0], created[1].id
                detail = f"{response.token_id}, expires {_time(created[1].expires) or 'never'}"
        except CrdtsyncError as error:
            self._audit.record(who, action, target, "failed", type(error).__name__, begun)
            raise
        self._audit.record(who, action, target, "ok", detail, begun)
        self._audit.flush()
        return response

    def _check_keeps_access(self, who: Principal) -> None:
        if not who.unrestricted and not self._registry.policy.permits(who.name, MANAGE_ACCESS):
            hint = f"First run `crdtsync access user add {who.name} --role admin`"
            if who.via == "none":
                hint = "Pass the token of a user who has the role admin"
            raise Misuse(
                f"Enabling access control would lock out its caller, {who.name}.",
                hint=f"{hint}, or use the node's data directory as --node.",
            )

    async def tail(self, data: bytes, context: Any) -> bytes:
        """Return the last entries of the whole cluster's audit log."""
        request = read(pb.TailAuditRequest, data)
        filters = {name: getattr(request, name) for name in ("user", "action", "outcome", "target", "since")}
        entries = await self._workers.run_admin(partial(self._audit.tail, request.limit or TAIL_DEFAULT, **filters))
        return self._calls.serialize(pb.TailAuditResponse(json=json.dumps(entries)))

    async def verify(self, data: bytes, context: Any) -> bytes:
        """Check this node's copy of the audit log."""
        anchors = [
            Head(each.node, each.chain, each.seq, each.hash) for each in read(pb.VerifyAuditRequest, data).anchors
        ]
        reports = await self._workers.run_admin(self._audit.verify, anchors)
        return self._calls.serialize(pb.VerifyAuditResponse(json=json.dumps(reports)))


def _time(seconds: int) -> str | None:
    return f"{timestamp(seconds)[:19]}Z" if seconds else None


def _plan(registry: Registry, request: pb.ChangeAccessRequest) -> tuple[str, str, str, Callable[[], Any]]:
    """Return the action, target and detail of a change for the audit log, and a function that makes it."""
    kind = request.WhichOneof("change")
    if kind is None:
        raise BadRequest("change is not set.")
    given = getattr(request, kind)
    if kind == "enabled":
        return f"access.{'enable' if given else 'disable'}", "", "", partial(registry.set_enabled, given)
    action, change = f"access.{kind}", getattr(registry, kind)  # the other fields are named after its methods
    if kind in ("allow", "disallow"):
        rules = [Rule(each.action, each.bucket, each.prefix) for each in given.rules]
        return action, given.role, ", ".join(map(str, rules)), partial(change, given.role, rules)
    if kind in ("grant", "revoke"):
        return action, given.user, ", ".join(given.roles), partial(change, given.user, list(given.roles))
    if kind == "create_token":
        return action, given.user, "", partial(change, given.user, given.lifetime_seconds)
    return action, given, "", partial(change, given)
