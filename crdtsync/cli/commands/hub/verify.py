"""`crdtsync hub verify`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from crdtsync.cli.commands.hub.common import Row, lines_of, patience_option, with_whole_hub
from crdtsync.cli.options import output_option
from crdtsync.cli.output import Printer
from crdtsync.daemon.escape import safe

if TYPE_CHECKING:
    from crdtsync.hub.store.state import State


@click.command("verify")
@click.argument("name", metavar="[FLOW|SYSTEM|ENTITY]", default="")
@patience_option(600)
@with_whole_hub
@output_option
def verify(store: State, output: str, name: str, wait: float) -> int:
    """Have the hub verify and repair flows and derived entities now, instead of at their next regular verification.

    The exit code is 1 if a flow still has differences afterwards, has an error, or needs a person's decision. The exit
    code is 3 if the hub has not finished in time. In that case, the verification continues in the hub.
    """
    from crdtsync.hub.operations.verify import verify as verify_now

    rows = verify_now(store, name, wait=wait)
    Printer(output).one({"flows": rows}, _lines(rows))
    if any(row["done"] and row["state"] != "verified" for row in rows):
        return 1
    return 0 if all(row["done"] for row in rows) else 3


def _lines(rows: list[Row]) -> Iterator[str]:
    shown = [row if row["done"] else row | {"state": "not finished", "records": None} for row in rows]
    yield from lines_of(shown, ("flow", "state", "records", "repaired", "drift", "foreign"))
    yield from (safe(f"{row['flow']}: {row['detail']}") for row in rows if row["done"] and row["detail"])
    if not all(row["done"] for row in rows):
        yield "A flow that is paused, failing or in its backfill has to wait. See: crdtsync hub status"
