"""`crdtsync hub init` and `check`."""

from __future__ import annotations

import shlex
from collections import Counter
from pathlib import Path

import click

from crdtsync.cli.commands.hub.common import plural
from crdtsync.cli.options import FilePath, output_option
from crdtsync.cli.output import Printer, say
from crdtsync.daemon.escape import safe


@click.command("init")
@click.argument("file", type=FilePath(), default="hub.toml", metavar="[FILE]")
@click.option("--force", is_flag=True, help="Replace FILE if it exists.")
def init(file: Path, force: bool) -> None:
    """Write a commented starter file that runs without any server.

    FILE is hub.toml by default. The two SQLite databases that it keeps in step are created beside it.
    """
    from crdtsync.hub.operations.starter import write_starter

    say(f"Wrote {', '.join(map(str, write_starter(file, force=force)))}. Next:")
    say(f"  crdtsync hub check {shlex.quote(str(file))}")
    say(f"  crdtsync start data --hub {shlex.quote(str(file))}")
    say("  crdtsync hub why product:A-1      # in another terminal")


@click.command("check")
@click.argument("file", type=FilePath(), metavar="FILE")
@click.option("--offline", is_flag=True, help="Check only the file, and connect to no system.")
@output_option
def check(file: Path, offline: bool, output: str) -> int:
    """Check a hub file, and each system's connection and permissions.

    Each finding names the line that it is about. Nothing is changed. The exit code is 1 if there is an error.
    """
    from crdtsync.hub.operations.check import check as findings_of

    findings = []
    for row in findings_of(file, connect=not offline):
        findings.append(row)
        if output == "table":
            click.echo(safe(": ".join(filter(None, (row["where"], row["level"], row["system"], row["message"])))))
    levels = Counter(row["level"] for row in findings)
    if output != "table":
        Printer(output).rows(findings, ())
    say(f"{plural(levels['error'], 'error')}, {plural(levels['warning'], 'warning')}.")
    return 1 if levels["error"] else 0
