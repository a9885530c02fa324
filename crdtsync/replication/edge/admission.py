"""The checks of the handshake between a device and a server, and the rights of a device.

A Refuse names the failed check by a stable code:

    protocol                    one of the nodes runs a release that is too old for the other
    kinds, settings             the nodes are incompatible
    cluster                     they belong to different clusters
    identity                    the certificate belongs to another node
    role                        the server does not know the certificate's role, or the certificate acts as a member
    site                        an invited site asks for more than its own buckets
    name_taken                  a member has this name, or a later incarnation of the device is linked
    busy                        the server cannot take the device now
"""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from crdtsync.config import SITE_ROLE, Config, site_buckets
from crdtsync.membership.leases import LEASE_DEFAULT
from crdtsync.membership.placement import normalized
from crdtsync.membership.records import EVERYTHING, MEMBER, MemberRecord, Patterns
from crdtsync.replication import peers as states
from crdtsync.replication.context import Context
from crdtsync.replication.links.handshake import KINDS, Refusal, check_release
from crdtsync.replication.messages import Hello
from crdtsync.replication.peers import Link
from crdtsync.replication.validate import BUCKET_BYTES_MAX

LEASE_MIN_MS = 1
MEMBERS_ONLY = ("evict_after",)  # cluster settings that a device need not share


class Rights(NamedTuple):
    """The patterns of the buckets that a device may use. `read` includes `write`."""

    read: Patterns
    write: Patterns


def rights_of(settings: Config, name: str, role: str | None) -> Rights | None:
    """Return the rights of a certificate's role, or None if it is unknown. Without an edge certificate, all."""
    if role is None:
        return Rights(EVERYTHING, EVERYTHING)
    if role == SITE_ROLE:
        return Rights(site_buckets(name), site_buckets(name))
    if role not in settings.edge_roles or "*" in name:
        return None
    given = settings.edge_roles[role]
    return Rights(_for_name(given.read + given.write, name), _for_name(given.write, name))


def _for_name(patterns: Patterns, name: str) -> Patterns:
    filled = (pattern.replace("{name}", name) for pattern in patterns)
    return normalized(pattern for pattern in filled if len(pattern.removesuffix("*").encode()) <= BUCKET_BYTES_MAX)


def lease_ms(settings: Config, asked_ms: int) -> int:
    """Return the length of the lease that a server grants."""
    default = settings.cluster.evict_after or LEASE_DEFAULT
    return max(min(asked_ms or int(default * 1000), int(settings.edge_lease_max * 1000)), LEASE_MIN_MS)


def served_by(record: MemberRecord | None) -> tuple[Patterns, Patterns]:
    """Return two lists of patterns. A server offers the buckets that match both."""
    holding = None if record is None else record.holding
    if record is not None and record.state != MEMBER:
        return (), ()
    return (EVERYTHING, EVERYTHING) if holding is None else (holding.wanted, holding.ready)


def check_peer(ctx: Context, link: Link, hello: Hello, follows: bool = False) -> Refusal | None:
    """Run the checks that both ends make."""
    if link.node and link.node != hello.node:
        text = f"the certificate is for node {link.node!r}, but the node calls itself {hello.node!r}"
        return Refusal("identity", text, "Give every node the certificate that was made for it.")
    me, them = ctx.store.node, hello.node
    if refusal := check_release(me, hello):
        return refusal
    if set(hello.kinds) != set(KINDS):
        return Refusal("kinds", f"{me} holds rows of the kinds {KINDS}", "Run one version of crdtsync on both.")
    for name, value in sorted(msgspec.structs.asdict(ctx.settings.cluster).items()):
        if name not in MEMBERS_ONLY and hello.settings.get(name) != value:
            text = f"cluster.{name} is {value} on {me} and {hello.settings.get(name)} on {them}"
            return Refusal("settings", text, "Give edge nodes the cluster settings of their servers.")
    cluster = ctx.store.identity.cluster()
    if cluster and hello.cluster != cluster and (hello.cluster or hello.edge is None) and not follows:
        text = f"{me} belongs to cluster {cluster:016x}, and {them} to {hello.cluster:016x}"
        return Refusal("cluster", text, "Correct join=, or start the edge node from an empty directory.")
    return None


def check_server(ctx: Context, link: Link, hello: Hello, follows: bool) -> Refusal | None:
    """Return why a device must not use the node that sent this Hello. For `follows`, see `succession`."""
    own = next((record for record in hello.members if record.node == hello.node), None)
    is_out = own is not None and ctx.is_out(hello.node, own.epoch) and not follows
    if hello.state != states.MEMBER or hello.edge is not None or is_out:
        return Refusal("busy", f"{hello.node} is not a member of its cluster at the moment")
    return check_peer(ctx, link, hello, follows)


def check_serving(ctx: Context) -> Refusal | None:
    """Return why a server cannot have devices now."""
    if ctx.state != states.MEMBER or ctx.may_found():
        return Refusal("busy", f"{ctx.store.node} is {ctx.state}", "Try another server.")
    return None


def check_device(ctx: Context, link: Link, hello: Hello, role: str | None) -> Refusal | None:
    """Return why a server must not serve the node that sent this Hello."""
    if hello.edge is None and role == SITE_ROLE:
        return Refusal("site", f"the site {hello.node} asks to be a member, and so for the rows of all sites")
    if hello.edge is None:
        text = f"{hello.node} has the certificate of an edge node, so it cannot be a member"
        return Refusal("role", text, 'Start it with role="edge", or give it the certificate of a member.')
    refusal = check_peer(ctx, link, hello)
    if refusal is not None or hello.edge.release:
        return refusal
    if rights_of(ctx.settings, hello.node, role) is None:
        text = f"{ctx.store.node} does not know the role {role!r} of the certificate"
        return Refusal("role", text, "Add the role to edge_roles on every server.")
    if role == SITE_ROLE and not set(hello.edge.patterns) <= set(site_buckets(hello.node)):
        return Refusal("site", f"the site {hello.node} asks for other buckets than its own")
    # A site that has been a member is evicted only once it has come back as an edge node.
    if hello.node == ctx.store.node or (ctx.is_counted(hello.node) and role != SITE_ROLE):
        return Refusal("name_taken", f"a member is named {hello.node}", "Give every node a name of its own.")
    leases = ctx.replica.leases.table
    if hello.node not in leases and len(leases) >= ctx.settings.edges_max:
        text = f"{len(leases)} edge nodes have a lease on {ctx.store.node}, which is edges_max"
        return Refusal("busy", text, "Raise edges_max, add servers, or use shorter leases.")
    return check_serving(ctx)
