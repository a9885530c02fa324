"""`crdtsync watch [PREFIX]`: changes as they come."""

from __future__ import annotations

import sys
from typing import Any

import click

from crdtsync.cli.objects import row
from crdtsync.cli.options import Remote, Whole, bucket_option, remote_options
from crdtsync.cli.output import as_json, cell, say

TOKEN_INTERVAL = 5.0  # s of silence after which a later token is taken up


@click.command("watch")
@click.argument("prefix", default="")
@click.option("--after", metavar="TOKEN", help="Begin with what TOKEN lacks, not with what changes from now on.")
@click.option("--all-buckets", is_flag=True, help="Watch all buckets.")
@click.option("--no-values", is_flag=True, help="Leave the values out.")
@click.option("--records", is_flag=True, help="Print a map as one change, with the whole map as its value.")
@click.option("--origin", is_flag=True, help="In the table, also print when and on which node each change was made.")
@click.option("--limit", type=Whole(min=1), metavar="N", help="End after so many changes.")
@bucket_option
@remote_options
def command(
    remote: Remote, prefix: str, after: str | None, all_buckets: bool, no_values: bool, records: bool, origin: bool,
    limit: int | None, bucket: str,
) -> int:  # fmt: skip
    """Print changes of objects whose key starts with PREFIX, until ^C.

    With --output json or ndjson each is a line {"bucket", "key", "path", "type", "value", "deleted", "token", "node",
    "time", "time_exact"}.  An object that changes often is printed with its latest value.  Every change is printed at
    least once.  To resume later, pass --after the last token, which goes to standard error however the command ends.
    """
    told, token, following = 0, after or "", ""
    written: list[int] = []
    with remote.client() as client:
        watched = None if all_buckets else bucket
        watcher = client.watch(prefix, after=after, bucket=watched, values=not no_values, records=records)
        say(f"Watching {client.name}; ^C ends it.")
        try:
            with watcher:
                while told != limit and not watcher.closed:
                    token = watcher.token or token  # all up to here has been shown
                    change = watcher.next(TOKEN_INTERVAL)
                    if change is None:
                        continue
                    line, following = line_of(change, remote.output, origin), watcher.token
                    written.extend(map(sys.stdout.write, [line]))  # one step: an interruption finds it done, or not
                    told, token = told + 1, following
                    sys.stdout.flush()
        except KeyboardInterrupt:  # its usual end
            return 130
        finally:  # whatever ends it
            token = following if len(written) > told else token
            say(f"Go on with --after {token}" if token else "Ended.")
    return 0


def line_of(change: Any, output: str, origin: bool = False) -> str:
    """One change."""
    plain = row(change.key, change.path, change.type, change.value)
    time = change.time and change.time.isoformat(timespec="milliseconds")
    if output == "table":
        value = "deleted" if change.deleted else cell(plain["value"])
        name = cell("/".join([change.key, *change.path]))
        written = f"{cell(time)}  {cell(change.node)}  " if origin else ""
        return f"{written}{name}  {cell(change.type)}  {value}\n"
    line = {"bucket": change.bucket, **plain, "deleted": change.deleted, "token": change.token}
    return as_json(line | {"node": change.node, "time": time, "time_exact": change.time_exact}) + "\n"
