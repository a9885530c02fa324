"""`crdtsync rescue`: manages the writes that a node saved before a full resync."""

from __future__ import annotations

import sys

import click

from crdtsync.cli.options import Remote, operator_options
from crdtsync.cli.output import say
from crdtsync.daemon.escape import safe


@click.group("rescue")
def command() -> None:
    """Show, replay or drop writes that a node saved before a full resync.

    A node that was evicted, or was started from an old copy of its directory, replaces its data with the cluster's when
    it reconnects. It merges the writes that only it held, except those that need a decision. Those wait in a rescue
    file until you replay or drop them.
    """


@command.command("show")
@click.option("--contents", is_flag=True, help="Include every object. Needs --output json or ndjson.")
@operator_options
def show(remote: Remote, contents: bool) -> None:
    """List the rescue files of a node."""
    if contents and remote.output == "table":
        raise click.UsageError("--contents needs --output json or ndjson.")
    with remote.operator() as operator:
        files = operator.rescue(contents)
    remote.printer.rows(files, ("name", "bucket", "node", "rows"), empty="There are no rescue files.")


@command.command("replay")
@click.argument("name", metavar="NAME")
@operator_options
def replay(remote: Remote, name: str) -> None:
    """Apply the writes in a rescue file once, then delete the file.

    Set elements are added and removed. A register is set if the rescued write is newer than its current value. A
    counter changes by the amount that the cluster does not have yet.
    """
    with remote.operator() as operator:
        done = operator.replay(name, remote.timeout)
    remote.printer.one(done, [f"{done['applied']} rows applied, {done['skipped']} skipped"])


@command.command("drop")
@click.argument("name", metavar="NAME")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@operator_options
def drop(remote: Remote, name: str, yes: bool) -> None:
    """Delete a rescue file and discard its writes."""
    if not yes:
        if not sys.stdin.isatty():
            raise click.UsageError("Cannot ask for confirmation without a terminal. Pass --yes.")
        click.confirm(f"Discard the writes in {safe(name)}?", abort=True, err=True)
    with remote.operator() as operator:
        operator.drop(name)
    say(f"{safe(name)} was dropped.")
