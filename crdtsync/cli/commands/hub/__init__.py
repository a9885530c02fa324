"""`crdtsync hub`: the commands over `crdtsync.hub.operations`, which each imports when it runs."""

from __future__ import annotations

from typing import Any

import click

from crdtsync.cli.commands.hub import conflicts, dlq, flows, history, plan, records, setup, verify, views
from crdtsync.errors import ExtraMissing


class HubGroup(click.Group):
    """Lists its commands in the order of their use, and names the extra that a missing package belongs to."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self.commands)

    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except ModuleNotFoundError as error:
            hint = "Install it with: pip install 'crdtsync[hub]'."
            raise ExtraMissing(f"The hub needs the package {error.name}.", hint=hint) from error


COMMANDS = (
    setup.init, setup.check, plan.plan, flows.status, flows.backfill, flows.pause, flows.resume, views.events,
    conflicts.conflicts, dlq.dlq, records.why, history.history, history.undo, verify.verify, records.reconcile,
    records.forget, views.report, views.view,
)  # fmt: skip


@click.group("hub", cls=HubGroup, commands=COMMANDS)
def command() -> None:
    """Set up, inspect and control the hub, which syncs databases, shops and caches.

    `crdtsync start DIR --hub FILE` runs a hub. Only init, check, plan and reconcile need the file; the other commands
    work through any node of the cluster.
    """
