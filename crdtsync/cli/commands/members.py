"""`crdtsync members`: lists the members of the cluster."""

from __future__ import annotations

import click

from crdtsync.cli.options import Remote, operator_options


@click.command("members")
@operator_options
def command(remote: Remote) -> None:
    """List the members of the cluster.

    This is one node's view of the member list. STATE is joining, member, left, evicted, or expired (the node never
    finished joining). EPOCH increases each time a node rejoins. To see which members are reachable, use `crdtsync
    status`.
    """
    with remote.operator() as operator:
        remote.printer.rows(operator.members(), ("node", "state", "address", "epoch"))
