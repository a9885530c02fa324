"""`crdtsync scan [PREFIX]`: lists objects, one page at a time."""

from __future__ import annotations

import click

from crdtsync.cli.objects import for_table, row
from crdtsync.cli.options import Integer, Remote, after_option, bucket_option, remote_options, type_option
from crdtsync.cli.output import say


@click.command("scan")
@click.argument("prefix", default="")
@click.option("--limit", type=Integer(min=1), default=100, metavar="N", help="Page size.  [default: 100]")
@click.option("--cursor", metavar="CURSOR", help="Continue from the cursor that an earlier scan printed.")
@type_option
@bucket_option
@after_option
@remote_options
def command(
    remote: Remote, prefix: str, limit: int, cursor: str | None, kind: str | None, bucket: str, after: str | None
) -> None:
    """List keys with their types and values.

    Prints the objects whose key starts with PREFIX, sorted by key and then by type. If there are more than --limit, the
    --cursor for the next page is printed on standard error.
    """
    from crdtsync.client.objects import format_cursor, listed, parse_cursor, scan

    with remote.client() as client:
        found = scan(remote.bucket(client, bucket, after), prefix, parse_cursor(cursor), limit, kind)
    rows = [{**row(*listed(item)[:4]), **({"omitted": True} if item.omitted else {})} for item in found.items]
    remote.printer.rows(for_table(rows) if remote.output == "table" else rows, ("key", "type", "value"))
    if any(item.omitted for item in found.items):
        say("Values that are too large for a listing were omitted; use `crdtsync export` to read them.")
    if found.cursor:
        say(f"Next page: --cursor {format_cursor(found.cursor)}")
