"""`crdtsync wait-for TOKEN`: waits until a node has caught up with a token."""

from __future__ import annotations

import click

from crdtsync.cli.options import Remote, remote_options


@click.command("wait-for")
@click.argument("token", metavar="TOKEN")
@remote_options
def command(remote: Remote, token: str) -> None:
    """Wait until a node has all writes that a token covers.

    Exit status 3 if that takes longer than --timeout.
    """
    with remote.client() as client:
        client.wait_for(token, remote.timeout)
