"""`crdtsync join ADDRESS...`: joins a running node to a cluster."""

from __future__ import annotations

import click

from crdtsync.cli.options import Remote, operator_options, wait_option
from crdtsync.cli.output import say


@click.command("join")
@click.argument("addresses", nargs=-1, required=True, metavar="ADDRESS...")
@wait_option(30.0)
@operator_options
def command(remote: Remote, addresses: tuple[str, ...], wait: float) -> None:
    """Join a running node to a cluster.

    Each ADDRESS is the peer address (--listen) of a member. A node that already belongs to a cluster also connects to
    these addresses, but it cannot change clusters.
    """
    with remote.operator() as operator:
        state = operator.join(list(addresses), wait)
    if remote.output == "table":
        say(f"Node state: {state}.")
    else:
        remote.printer.one({"state": state}, ())
