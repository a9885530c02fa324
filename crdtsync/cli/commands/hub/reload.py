"""`crdtsync hub reload`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from crdtsync.cli.commands.hub.common import Row, patience_option, with_whole_hub
from crdtsync.cli.options import output_option
from crdtsync.cli.output import Printer
from crdtsync.daemon.escape import safe

if TYPE_CHECKING:
    from crdtsync.hub.store.state import State

SENTENCES = {
    "applied": "has reloaded {file}.",
    "refused": "has refused {file}, and goes on as it was.",
    "started": "has been restarted, and has read {file} then.",
    "waiting": "has not answered yet. See: crdtsync hub status",
    "reloading": "is still reloading {file}. See: crdtsync hub status",
    "stopped": "is stopped. It reads its file when it starts.",
    "silent": "is silent. It reads its file when it is back.",
    "following": "follows the office's file.",
    "away": "is away. It follows the office's file when it is back.",
    "unsupported": "is of a release that cannot reload. Restart that node.",
}


@click.command("reload")
@patience_option(120)
@with_whole_hub
@output_option
def reload(store: State, output: str, wait: float) -> int:
    """Have the running hub read its file again, and show what has changed.

    Each node reads the file that it was started with. If that file has an error, the node keeps its previous
    configuration.

    The exit code is 1 if a node has refused its file or cannot reload, and 3 if a node does not respond or has not
    finished in time.
    """
    from crdtsync.hub.operations.reload import UNFINISHED
    from crdtsync.hub.operations.reload import reload as reload_all
    from crdtsync.hub.operations.status import differing_files, heartbeats

    rows = reload_all(store, wait=wait)
    states = {row["state"] for row in rows}
    warnings = differing_files(heartbeats(store))
    Printer(output).one({"nodes": rows, "warnings": warnings}, map(safe, _lines(rows, warnings)))
    if states & {"refused", "unsupported"}:
        return 1
    return 3 if states & {*UNFINISHED, "silent"} or not states & {"applied", "started"} else 0


def _lines(rows: list[Row], warnings: list[str]) -> Iterator[str]:
    for row in rows:
        yield f"The hub on {row['node']} {SENTENCES[row['state']].format(file=row['file'])}"
        yield from (f"  {line}" for line in (*row["changes"], *row["error"].splitlines()))
        if row["state"] == "applied" and not row["changes"]:
            yield "  Nothing in the file has changed."
    yield from (f"Warning: {text}" for text in warnings)
