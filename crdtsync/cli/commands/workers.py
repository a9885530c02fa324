"""`crdtsync workers [COUNT]`: shows the workers of a running node, or changes their number."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

import click

from crdtsync.cli import workers_report
from crdtsync.cli.options import Integer, Remote, operator_options, wait_option
from crdtsync.cli.output import say
from crdtsync.daemon.escape import safe
from crdtsync.errors import NotOffered, WaitTimeout

if TYPE_CHECKING:
    from crdtsync.client.admin import AdminClient

POLL_INTERVAL = 0.2  # seconds between status calls while a change is in progress
REPORT_INTERVAL = 2.0  # seconds between progress lines
COUNT_MAX = 10_000


@click.command("workers")
@click.argument("count", required=False, type=Integer(min=1, max=COUNT_MAX))
@wait_option(600.0)
@operator_options
def command(remote: Remote, count: int | None, wait: float) -> None:
    """Show the workers of a running node, or change their number to COUNT.

    Workers are the processes that share the work on a hub's partitions. The node's own process counts as the first
    worker. With COUNT, the command returns once the partitions have moved. The new number also applies after a restart,
    unless you start the node with a different --workers value than before.
    """
    with remote.operator() as operator:
        status = operator.status()
        if not status["workers"]:
            hint = "Start it with --hub FILE, and give an entity `partitions` in that file."
            raise NotOffered(f"{status['node']} runs no hub with partitions, so it has no workers.", hint=hint)
        if count is not None:
            operator.set_workers(count)
            status = _settled(operator, wait)
    warnings = [safe(f"! {line}") for line in workers_report.warnings(status)]
    remote.printer.one(status["workers"], [*workers_report.table_of(status), *warnings])


def _settled(operator: AdminClient, wait: float) -> dict[str, Any]:
    """Report the progress of a change, and return the status at its end. Raises WaitTimeout."""
    deadline, report_at = time.monotonic() + wait, time.monotonic() + REPORT_INTERVAL
    while not (status := operator.status())["workers"]["settled"]:
        if time.monotonic() >= deadline:
            raise WaitTimeout(
                f"The change is not complete after {wait:g} s. {workers_report.progress(status)}",
                changed="It continues.",
                hint="Follow it with `crdtsync workers`.",
            )
        if time.monotonic() >= report_at:
            say(safe(workers_report.progress(status)))
            report_at = time.monotonic() + REPORT_INTERVAL
        time.sleep(POLL_INTERVAL)
    return status
