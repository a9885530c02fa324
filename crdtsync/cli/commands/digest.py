"""`crdtsync digest`: checks whether nodes hold the same data."""

from __future__ import annotations

from contextlib import ExitStack
from typing import TYPE_CHECKING

import click

from crdtsync.cli.options import Remote, remote_options, worker_sockets

if TYPE_CHECKING:
    from crdtsync.client.sync.client import Client


@click.command("digest")
@remote_options
def command(remote: Remote) -> int:
    """Print a hash of each node's data, to check that replicas have converged.

    Repeat --node to compare several nodes. Exit status 1 if their digests differ. Where members hold different buckets,
    each bucket is listed, and compared only between its holders. If --node is a directory, the hash includes the data
    of that node's workers.
    """
    from crdtsync.client.objects import is_partial

    with ExitStack() as stack:
        nodes = [each for node in remote.nodes for each in (node, *worker_sockets(node))]
        clients = [(node, stack.enter_context(remote.client([node]))) for node in nodes]
        if any(is_partial(client) for _, client in clients):
            return _by_bucket(remote, clients)
        rows = [{"node": client.name, "address": node, "digest": client.digest()} for node, client in clients]
    remote.printer.rows(rows, ("node", "digest"))
    return int(len({row["digest"] for row in rows}) > 1)


def _by_bucket(remote: Remote, clients: list[tuple[str, Client]]) -> int:
    from crdtsync.client.objects import bucket_digests

    digests = [bucket_digests(client) for _, client in clients]
    names = sorted({name for found in digests for name in found})
    for (_, client), found in zip(clients, digests, strict=True):  # a holder that has received nothing yet differs
        found |= bucket_digests(client, [name for name in names if name not in found])
    rows = [
        {"bucket": name, "node": client.name, "address": node, "digest": found[name]}
        for name in names
        for (node, client), found in zip(clients, digests, strict=True)
        if name in found
    ]
    remote.printer.rows(rows, ("bucket", "node", "digest"), "Nothing has been written yet.")
    return int(len({(row["bucket"], row["digest"]) for row in rows}) > len(names))
