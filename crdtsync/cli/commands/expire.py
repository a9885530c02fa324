"""`crdtsync expire KEY SECONDS`: sets or removes the deadline of a key or field."""

from __future__ import annotations

import click

from crdtsync.cli.objects import report_missing, write_in
from crdtsync.cli.options import SECONDS, Remote, field_option, write_options


@click.command("expire")
@click.argument("key")
@click.argument("seconds", type=SECONDS, required=False)
@click.option("--never", is_flag=True, help="Remove the expiry time, so that the key never expires.")
@field_option
@write_options
def command(
    remote: Remote, key: str, seconds: float | None, never: bool, field: tuple[str, ...], bucket: str, sync: bool,
    token: bool,
) -> int:  # fmt: skip
    """Set or remove the expiry time of a key.

    The key expires after SECONDS. This covers every type under the key, or with --field that field, and replaces an
    earlier deadline. Exit status 1 if the key does not exist.
    """
    from crdtsync.client.raw_writes import expire, place_of

    if never == (seconds is not None):
        raise click.UsageError("Pass either SECONDS or --never.")
    with remote.client() as client:
        within = client.bucket(bucket)
        if not within.exists(place_of(within, key, field)):
            return report_missing(key, field)
        write_in(remote, within, lambda: expire(within, key, field, seconds), sync=sync, token=token)
    return 0
