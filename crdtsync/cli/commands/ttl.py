"""`crdtsync ttl KEY`: prints the time until a key or field expires."""

from __future__ import annotations

import click

from crdtsync.cli.objects import report_missing
from crdtsync.cli.options import Remote, after_option, bucket_option, field_option, remote_options


@click.command("ttl")
@click.argument("key")
@field_option
@bucket_option
@after_option
@remote_options
def command(remote: Remote, key: str, field: tuple[str, ...], bucket: str, after: str | None) -> int:
    """Print the seconds until a key expires.

    Prints "never", or null in JSON, if the key has no expiry time. A field expires no later than its map. Exit status 1
    if the key does not exist.
    """
    from crdtsync.client.raw_writes import place_of

    with remote.client() as client:
        within = remote.bucket(client, bucket, after)
        place = place_of(within, key, field)
        left = within.view(place, "ttl")
        if left is None and not within.exists(place):
            return report_missing(key, field)
    remote.printer.one({"key": key, "path": list(field), "ttl": left}, ["never" if left is None else f"{left:.3f}"])
    return 0
