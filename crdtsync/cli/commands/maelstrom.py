"""`crdtsync maelstrom`: a node for the Maelstrom test bench."""

from __future__ import annotations

import click

from crdtsync.devtools.maelstrom.workloads import WORKLOADS


@click.command("maelstrom")
@click.argument("workload", type=click.Choice(tuple(WORKLOADS)), metavar="WORKLOAD")
def command(workload: str) -> None:
    """Run as a node under the Maelstrom test harness.

    Reads JSON messages from standard input, writes to standard output, and keeps its data in memory. WORKLOAD is the
    workload under test: broadcast, echo, g-counter, g-set, pn-counter or unique-ids. Example: `maelstrom test -w g-set
    --bin .venv/bin/crdtsync -- maelstrom g-set`.
    """
    from crdtsync.devtools.maelstrom.program import main

    main(workload)
