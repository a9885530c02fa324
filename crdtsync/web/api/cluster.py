"""Routes that describe the cluster as this node sees it."""

from __future__ import annotations

from typing import Any

from msgspec import Struct

from crdtsync.access import VIEW_CLUSTER
from crdtsync.web.context import Call
from crdtsync.web.routing import Routes

routes = Routes("cluster")


class Member(Struct):
    """`link` is self, up, suspect or down. `lag_seconds` is how long the member has lacked a write of this node."""

    name: str
    state: str
    address: str
    link: str
    lag_seconds: float | None


class Members(Struct):
    members: list[Member]


class Collection(Struct):
    """Tombstones that cannot be collected yet, and the seconds for which each member has been holding them back."""

    bucket: str
    tombstones: int
    blocked_by: dict[str, float]


class Collections(Struct):
    buckets: list[Collection]


@routes.get("/status", VIEW_CLUSTER)
def get_status(call: Call) -> dict[str, Any]:
    """Return the node's full status, as `crdtsync status --output json` does."""
    return call.guard.visible_status(call.principal, call.node.status())


@routes.get("/members", VIEW_CLUSTER)
def list_members(call: Call) -> Members:
    """List the members, with the state of this node's link to each."""
    status, members = call.node.status(), []
    alone = {status["node"]: status}  # a node has no member records until another has joined it
    for name, member in (status["members"] or alone).items():
        peer = status["peers"].get(name, {})
        link = "self" if name == status["node"] else peer.get("state", "down")
        members.append(Member(name, member["state"], member["address"], link, peer.get("lag_seconds")))
    return Members(members)


@routes.get("/gc", VIEW_CLUSTER)
def get_garbage_collection(call: Call) -> Collections:
    """Show, for each bucket, which members block the garbage collection of tombstones."""
    found = sorted(call.node.status()["collection"].items())
    return Collections([Collection(name, each["rows_waiting"], each["waits_for"]) for name, each in found])
