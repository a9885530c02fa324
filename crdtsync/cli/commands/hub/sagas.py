"""`crdtsync hub saga`: a person's decision about runs that are stuck or held."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from crdtsync.cli.commands.hub.common import patience_option, print_rows, user, with_whole_hub
from crdtsync.cli.options import output_option

if TYPE_CHECKING:
    from crdtsync.hub.stages.sagas.runs import Action
    from crdtsync.hub.store.state import State


@click.command("saga")
@click.argument("action", type=click.Choice(["retry", "skip", "compensate"]))
@click.argument("runs", nargs=-1, required=True, metavar="SAGA:KEY...")
@click.option(
    "--new-key",
    is_flag=True,
    help="Retry with a new idempotency key. The service may then carry out the call a second time.",
)
@patience_option(30)
@with_whole_hub
@output_option
def saga(store: State, output: str, action: Action, runs: tuple[str, ...], new_key: bool, wait: float) -> int:
    """Retry or skip the call at which a saga is stuck, or undo the saga's earlier calls (compensate).

    The exit code is 1 if a saga has moved on in the meantime, so that your decision no longer applies. The exit code is
    3 if the hub has not applied a decision yet.
    """
    from crdtsync.hub.operations.sagas import decide

    if new_key and action != "retry":
        raise click.UsageError("--new-key goes only with retry.")
    rows = decide(store, runs, "retry_with_new_key" if new_key else action, by=user(), wait=wait)
    print_rows(output, rows, ("saga", "decision", "state", "step"), "")
    outcomes = {row["decision"] for row in rows}
    return 1 if "outdated" in outcomes else 3 if "queued" in outcomes else 0
