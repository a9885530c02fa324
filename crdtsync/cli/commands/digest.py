"""`crdtsync digest`: checks whether nodes hold the same data."""

from __future__ import annotations

import click

from crdtsync.cli.options import Remote, remote_options


@click.command("digest")
@remote_options
def command(remote: Remote) -> int:
    """Print a hash of each node's data, to check that replicas have converged.

    Repeat --node to compare several nodes. Exit status 1 if their digests differ.
    """
    rows = []
    for node in remote.nodes:
        with remote.client([node]) as client:
            rows.append({"node": client.name, "address": node, "digest": client.digest()})
    remote.printer.rows(rows, ("node", "digest"))
    return int(len({row["digest"] for row in rows}) > 1)
