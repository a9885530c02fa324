"""`crdtsync status`: shows the health of a node and its peers."""

from __future__ import annotations

import sys
import time
from typing import Any

import click

from crdtsync.cli.options import Duration, Remote, operator_options


@click.command("status")
@click.option("--watch", type=Duration(min=0.1), metavar="SECONDS", help="Refresh at this interval until ^C.")
@operator_options
def command(remote: Remote, watch: float | None) -> None:
    """Show a node's peers, replication lag, storage and warnings.

    Lines that start with "!" are warnings. An event is one replicated change. The columns are:

    \b
    EVENTS TO SEND     events that the peer lacks, and how long it has lagged
    EVENTS TO RECEIVE  events that the peer has and this node lacks
    CLOCK SKEW         how far the peer's wall clock is ahead of this node's
    NOT FSYNCED        events that this node could lose in a power failure
    ACTORS             version vector entries: one per node run that made writes
    TOMBSTONES         deleted rows that cannot be garbage-collected yet
    GC WAITING FOR     members that have not confirmed those deletes
    HOLDERS            members with the bucket, if members hold different buckets

    --output json prints every status field; see "Status" in docs/reference/python-api.md.
    """
    with remote.operator() as operator:
        show(operator.status(), remote, watch is not None)
        while watch is not None:
            time.sleep(watch)
            show(operator.status(), remote, True)


def show(status: dict[str, Any], remote: Remote, refresh: bool) -> None:
    """Print one status snapshot. With `refresh`, clear the terminal first."""
    from crdtsync.cli.status_report import lines
    from crdtsync.errors import BadFrame

    try:
        report = list(lines(status)) if remote.output == "table" else []
    except (KeyError, TypeError, ValueError, AttributeError) as error:
        raise BadFrame(
            f"This version cannot format the node's status: {error!r}.", hint="Use --output json to see the raw status."
        ) from None
    if refresh and remote.output == "table" and sys.stdout.isatty():
        click.clear()
    remote.printer.one(status, report)
    sys.stdout.flush()
