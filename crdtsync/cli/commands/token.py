"""`crdtsync token`: prints a consistency token for a node's current state."""

from __future__ import annotations

import click

from crdtsync.cli.options import Remote, remote_options
from crdtsync.daemon.escape import safe


@click.command("token")
@remote_options
def command(remote: Remote) -> None:
    """Print a consistency token for a node's current state.

    Pass it to `--after` or `crdtsync wait-for` on another node to wait until that node has the same writes.
    """
    with remote.client() as client:
        token = client.token()
    remote.printer.one({"token": token}, [safe(token)])
