"""`crdtsync maelstrom`: a node for the Maelstrom test bench."""

from __future__ import annotations

import click

from crdtsync.devtools.maelstrom.workloads import WORKLOADS


@click.command("maelstrom")
@click.argument("workload", type=click.Choice(tuple(WORKLOADS)), metavar="WORKLOAD")
def command(workload: str) -> None:
    """Speak the Maelstrom protocol, so that its tests can judge a cluster.

    JSON messages come on standard input and go to standard output.  WORKLOAD is broadcast, echo, g-counter, g-set,
    pn-counter or unique-ids, the one that is tested, as in `maelstrom test -w g-set --bin .venv/bin/crdtsync --
    maelstrom g-set`.  The node keeps its data in memory.
    """
    from crdtsync.devtools.maelstrom.program import main

    main(workload)
