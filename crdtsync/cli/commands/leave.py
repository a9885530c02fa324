"""`crdtsync leave`: removes a running node from its cluster."""

from __future__ import annotations

import click

from crdtsync.cli.options import Remote, operator_options, wait_option
from crdtsync.cli.output import say


@click.command("leave")
@click.option("--force", is_flag=True, help="Leave even if no other member holds some of its buckets.")
@wait_option(60.0)
@operator_options
def command(remote: Remote, force: bool, wait: float) -> None:
    """Remove a running node from its cluster gracefully.

    Returns once another member holds all of the node's writes. The node then rejects writes but still serves reads. To
    rejoin, restart it with --join.
    """
    with remote.operator() as operator:
        operator.leave(wait, force)
    say("The node has left the cluster.")
