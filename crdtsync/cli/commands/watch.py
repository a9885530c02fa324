"""`crdtsync watch [PREFIX]`: streams changes."""

from __future__ import annotations

import sys
from typing import Any

import click

from crdtsync.cli.objects import row
from crdtsync.cli.options import Integer, Remote, bucket_option, remote_options
from crdtsync.cli.output import as_json, cell, say

TOKEN_INTERVAL = 5.0  # seconds without a change after which the resume token is refreshed


@click.command("watch")
@click.argument("prefix", default="")
@click.option("--after", metavar="TOKEN", help="Start with the changes after TOKEN instead of from now.")
@click.option("--all-buckets", is_flag=True, help="Watch all buckets.")
@click.option("--no-values", is_flag=True, help="Omit the values.")
@click.option("--records", is_flag=True, help="Print a map as one change, with the whole map as its value.")
@click.option("--origin", is_flag=True, help="In the table, also print when and on which node each change was made.")
@click.option("--limit", type=Integer(min=1), metavar="N", help="Exit after N changes.")
@bucket_option
@remote_options
def command(
    remote: Remote, prefix: str, after: str | None, all_buckets: bool, no_values: bool, records: bool, origin: bool,
    limit: int | None, bucket: str,
) -> int:  # fmt: skip
    """Print changes as they happen.

    Watches the keys that start with PREFIX until ^C. With --output json or ndjson, each change is a line {"bucket",
    "key", "path", "type", "value", "deleted", "token", "node", "time", "time_exact"}. Rapid changes to one object are
    coalesced into its latest value, and delivery is at least once. The last token is always printed on standard error
    at exit; pass it to --after to resume.
    """
    printed, token, next_token = 0, after or "", ""
    written: list[int] = []
    with remote.client() as client:
        watched = None if all_buckets else bucket
        watcher = client.watch(prefix, after=after, bucket=watched, values=not no_values, records=records)
        say(f"Watching {client.name}. Press ^C to stop.")
        try:
            with watcher:
                while printed != limit and not watcher.closed:
                    token = watcher.token or token  # every change up to this token has been printed
                    change = watcher.next(TOKEN_INTERVAL)
                    if change is None:
                        continue
                    line, next_token = format_change(change, remote.output, origin), watcher.token
                    written.extend(map(sys.stdout.write, [line]))  # write and record in one uninterruptible step
                    printed, token = printed + 1, next_token
                    sys.stdout.flush()
        except KeyboardInterrupt:  # the normal way to stop
            return 130
        finally:
            token = next_token if len(written) > printed else token
            say(f"Resume with --after {token}" if token else "Stopped.")
    return 0


def format_change(change: Any, output: str, origin: bool = False) -> str:
    """Format one change as a line of output."""
    plain = row(change.key, change.path, change.type, change.value)
    time = change.time and change.time.isoformat(timespec="milliseconds")
    if output == "table":
        value = "deleted" if change.deleted else cell(plain["value"])
        name = cell("/".join([change.key, *change.path]))
        written = f"{cell(time)}  {cell(change.node)}  " if origin else ""
        return f"{written}{name}  {cell(change.type)}  {value}\n"
    line = {"bucket": change.bucket, **plain, "deleted": change.deleted, "token": change.token}
    return as_json(line | {"node": change.node, "time": time, "time_exact": change.time_exact}) + "\n"
