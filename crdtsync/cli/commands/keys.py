"""`crdtsync keys [PREFIX]`: lists keys."""

from __future__ import annotations

import click

from crdtsync.cli.options import Integer, Remote, after_option, bucket_option, remote_options
from crdtsync.daemon.escape import safe


@click.command("keys")
@click.argument("prefix", default="")
@click.option("--limit", type=Integer(min=1), metavar="N", help="Maximum number of keys.")
@bucket_option
@after_option
@remote_options
def command(remote: Remote, prefix: str, limit: int | None, bucket: str, after: str | None) -> None:
    """List keys.

    Prints each key that starts with PREFIX once, sorted by UTF-8 bytes.
    """
    from itertools import islice

    with remote.client() as client:
        names = islice(remote.bucket(client, bucket, after).keys(prefix), limit)
        if remote.output == "table":
            for name in names:
                click.echo(safe(name))
        else:
            remote.printer.rows(({"key": name} for name in names), ("key",))
