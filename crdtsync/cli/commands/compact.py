"""`crdtsync compact`: returns the free space of a node's row table to the file system."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import click

from crdtsync.cli.options import Remote, operator_options, wait_option
from crdtsync.cli.units import duration, size
from crdtsync.errors import StoreInUse
from crdtsync.sharing.sockets import ADMIN_SOCKET, address_in


@click.command("compact")
@click.argument("directory", required=False, type=click.Path(exists=True, file_okay=False), metavar="[DIR]")
@wait_option(3600.0)
@operator_options
def command(remote: Remote, directory: str | None, wait: float) -> None:
    """Shrink a node's row table by returning its free space to the file system.

    Pass the data directory of a running or stopped node, or an admin address with --node. A running node keeps serving
    reads and writes, and continues if --wait runs out. The disk needs room for a copy of the table's data.
    With a directory, the node's workers are compacted too.
    """
    from crdtsync.daemon.workers.directory import WorkersDirectory

    if directory is not None:
        remote.nodes, remote.named = [directory], True
    done = _compact(remote, wait)
    for store in WorkersDirectory(Path(remote.nodes[0])).stores() if os.path.isdir(remote.nodes[0]) else ():
        remote.nodes = [str(store)]
        done = {name: done[name] + value for name, value in _compact(remote, wait).items()}
    sizes = f"from {size(done['before_bytes'])} to {size(done['after_bytes'])}"
    remote.printer.one(done, [f"Compacted the row table {sizes} in {duration(done['seconds'])}."])


def _compact(remote: Remote, wait: float) -> dict[str, Any]:
    if (done := _compact_stopped(remote)) is not None:
        return done
    with remote.operator() as operator:
        return operator.compact(wait)


def _compact_stopped(remote: Remote) -> dict[str, Any] | None:
    """Compact a directory in this process. Return None if a running node has to do it."""
    from crdtsync.storage.compaction import compact_directory

    directory = Path(remote.nodes[0])
    if len(remote.nodes) > 1 or not directory.is_dir():
        return None
    try:
        return compact_directory(directory)._asdict()
    except StoreInUse as error:
        if address_in(directory):
            return None
        hint = "Pass its admin address with --node, or call node.compact() in that program."
        raise StoreInUse(f"{error.message} It has no {ADMIN_SOCKET} there.", hint=hint) from None
