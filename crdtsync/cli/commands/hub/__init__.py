"""`crdtsync hub`: the commands over `crdtsync.hub.operations`, which each imports when it runs."""

from __future__ import annotations

from typing import Any

import click

from crdtsync.cli.commands.hub import (
    conflicts,
    discard,
    dlq,
    flows,
    history,
    invite,
    plan,
    records,
    reload,
    remove,
    sagas,
    setup,
    verify,
    views,
)
from crdtsync.cli.groups import write_sections
from crdtsync.errors import ExtraMissing
from crdtsync.support.extras import install_advice

SECTIONS = {
    "Set up, before `crdtsync start DIR --hub FILE`": {
        "init": "Write a hub file for your databases or your shop.",
        "check": "Test a hub file, and each system's connection and permissions.",
        "plan": "Show what a start would create, change and delete.",
    },
    "Watch, with --node DIR": {
        "status": "Show the systems, and what needs attention.",
        "why": "Explain where each value of a record came from.",
        "history": "List a record's changes, with their old and new values.",
        "events": "List the changes that the systems have reported.",
        "report": "Sum up a day, and compare it with the days before.",
        "view": "Export events, states, conflicts, dead letters or metrics.",
    },
    "Correct": {
        "conflicts": "List and settle what waits for your decision.",
        "dlq": "List and retry the changes that failed (dead letters).",
        "saga": "Retry, skip or compensate a saga that is stuck.",
        "undo": "Revert a change, or all that a system did.",
        "reload": "Have the running hub read its changed file.",
        "pause": "Stop reading and writing a system, or one of its flows.",
        "resume": "Go on after a pause.",
        "verify": "Look for differences now, and repair them.",
        "reconcile": "List the differences between systems.",
        "backfill": "Read or deliver all records of a flow again.",
        "forget": "Erase a person's data everywhere.",
        "discard": "List or drop the data that was saved during migrations.",
    },
    "Join and leave": {
        "invite": "Print a token with which another site joins.",
        "remove": "Take out a table, a system or the whole hub. The rows stay.",
    },
}


class HubGroup(click.Group):
    """Lists its commands in the order of their use, and names the extra that a missing package belongs to."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return [name for section in SECTIONS.values() for name in section]

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        write_sections(formatter, SECTIONS)  # its only option is --help

    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except ModuleNotFoundError as error:
            hint = install_advice("hub")
            raise ExtraMissing(f"The hub needs the package {error.name}.", hint=hint) from error


COMMANDS = (
    setup.init, setup.check, plan.plan, flows.status, flows.backfill, flows.pause, flows.resume, views.events,
    conflicts.conflicts, dlq.dlq, records.why, history.history, history.undo, verify.verify, records.reconcile,
    records.forget, discard.discard, views.report, views.view, reload.reload, remove.remove, sagas.saga,
    invite.invite,
)  # fmt: skip


@click.group("hub", cls=HubGroup, commands=COMMANDS)
def command() -> None:
    """Set up, watch and correct the hub, which keeps your systems in step.

    \f
    `crdtsync start DIR --hub FILE` runs a hub. Only init, check, plan, reconcile and remove need the file; the other
    commands work through any node of the cluster.
    """
