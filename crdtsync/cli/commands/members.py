"""`crdtsync members`: lists the members of the cluster."""

from __future__ import annotations

from typing import Any

import click

from crdtsync.cli.options import Remote, operator_options


@click.command("members")
@operator_options
def command(remote: Remote) -> None:
    """List the members of the cluster.

    This is one node's view of the member list. STATE is joining, member, left, evicted, or expired (the node never
    finished joining). EPOCH increases each time a node rejoins. CONNECTION is up, suspect (its heartbeats are late) or
    down. A member that is down stays a member until it is evicted. An edge node lists its servers, and connects only to
    the servers that it needs.
    """
    with remote.operator() as operator:
        members, status = operator.members(), operator.status()
    rows = [{**member, "connection": connection(member, status)} for member in members]
    remote.printer.rows(rows, ("node", "state", "address", "epoch", "connection"))


def connection(member: dict[str, Any], status: dict[str, Any]) -> str | None:
    """Return the state of the node's link to a member, or None for a former member."""
    if member["node"] == status.get("node"):
        return "this node"
    if member["state"] not in ("member", "joining"):
        return None
    unlinked = "not linked" if status.get("edge") else "down"
    return str(status.get("peers", {}).get(member["node"], {}).get("state", unlinked))
