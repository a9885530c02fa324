"""`crdtsync hub discard`."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from crdtsync.cli.commands.hub.common import confirm, patience_option, print_rows, with_whole_hub, yes_option
from crdtsync.cli.options import output_option

if TYPE_CHECKING:
    from crdtsync.hub.store.state import State


@click.command("discard")
@click.argument("names", nargs=-1, metavar="[TABLE|SYSTEM]...")
@patience_option(30)
@yes_option
@with_whole_hub
@output_option
def discard(store: State, output: str, names: tuple[str, ...], wait: float, yes: bool) -> int:
    """List or drop the tables in which the hub has saved a target's old data during migrations.

    Without arguments, it lists those tables. If you name tables or systems, it drops the tables. The exit code is 1 if
    a table has not been dropped yet.
    """
    from crdtsync.hub.operations import old_data

    tables = old_data.chosen(store, names)
    if not names:
        print_rows(output, tables, ("system", "table", "entity"), "No copy keeps old data.")
        return 0
    if not yes:
        places = ", ".join(f"{row['table']} in {row['system']}" for row in tables)
        confirm(f"Drop {places}? That cannot be undone.")
    outcomes = old_data.discard(store, tables, wait=wait)
    print_rows(output, outcomes, ("system", "table", "status", "detail"), "")
    return 0 if all(row["status"] == "discarded" for row in outcomes) else 1
