"""`crdtsync get KEY`: prints the value of a key."""

from __future__ import annotations

import click

from crdtsync.cli.objects import bare, for_table, report_missing, row
from crdtsync.cli.options import Remote, after_option, bucket_option, field_option, remote_options, type_option


@click.command("get")
@click.argument("key")
@field_option
@type_option
@bucket_option
@after_option
@remote_options
def command(remote: Remote, key: str, field: tuple[str, ...], kind: str | None, bucket: str, after: str | None) -> int:
    """Print the value of a key.

    A key can hold one object of each type, and all of them are printed. With --type, only that object is printed, and
    the table format shows just its value, one line per set element. Exit status 1 if the key does not exist.
    """
    from crdtsync.client.objects import objects

    with remote.client() as client:
        found = objects(remote.bucket(client, bucket, after), key, field, kind)
        rows = [row(key, field, item.type, item.value) for item in found]
    if not rows:
        return report_missing(key, field)
    if kind is not None:
        remote.printer.one(rows[0], bare(rows[0]["value"]))
    else:
        remote.printer.rows(for_table(rows) if remote.output == "table" else rows, ("type", "value"))
    return 0
