"""`crdtsync delete KEY`: deletes a key or field."""

from __future__ import annotations

import click

from crdtsync.cli.options import Remote, field_option, type_option, write_options
from crdtsync.daemon.escape import safe


@click.command("delete")
@click.argument("key")
@field_option
@type_option
@write_options
def command(
    remote: Remote, key: str, field: tuple[str, ...], kind: str | None, bucket: str, sync: bool, token: bool
) -> None:
    """Delete a key.

    Deletes every type stored under KEY, or only the one given with --type. The delete replicates to all nodes, but
    covers only the writes that this node has seen: concurrent writes survive. Deleting a missing key is not an error.
    """
    if field and kind is not None:
        raise click.UsageError("--type and --field cannot be combined: a field has only one type.")
    from crdtsync.client.objects import handle

    with remote.client() as client:
        within = client.bucket(bucket)
        with within.batch(sync=sync) as scope:
            if field:
                handle(within, key, field[:-1], "map").remove(field[-1])
            else:
                within.delete(key, kind)
        if token or remote.output != "table":
            remote.printer.one({"token": scope.token}, [safe(scope.token)])
