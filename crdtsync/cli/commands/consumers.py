"""`crdtsync consumers`: list and delete the durable cursors of the change feed."""

from __future__ import annotations

import click

from crdtsync.cli.options import Remote, bucket_option, remote_options
from crdtsync.cli.output import say

COLUMNS = ("bucket", "name", "prefix", "state", "lag", "last_commit")


@click.group("consumers")
def command() -> None:
    """List and delete change feed consumers."""


@command.command("list")
@click.option("--bucket", metavar="NAME", help="Only the consumers of this bucket.")
@remote_options
def list_(remote: Remote, bucket: str | None) -> None:
    """List consumers and their lag: the number of objects changed since the consumer's last commit.

    The state is streaming, snapshot (a snapshot is in progress) or expired (it will get a new snapshot).
    """
    from crdtsync.cli.status_report import consumer_row

    with remote.client() as client:
        found = [info._asdict() for info in client.consumers(bucket=bucket)]
    rows = map(consumer_row, found) if remote.output == "table" else found
    remote.printer.rows(rows, COLUMNS, "There are no consumers.")


@command.command("delete")
@click.argument("name")
@bucket_option
@remote_options
def delete(remote: Remote, name: str, bucket: str) -> None:
    """Delete a consumer's cursor on all members.

    The next program that opens NAME starts as a new consumer. Stop any program that is running as this consumer first,
    because its next commit would store the cursor again.
    """
    with remote.client() as client:
        known = any(info.name == name for info in client.consumers(bucket=bucket))
        client.delete_consumer(name, bucket=bucket)
    say(f"Deleted consumer {name}." if known else f"Bucket {bucket} has no consumer {name}.")
