"""`crdtsync stop`: ends a running node."""

from __future__ import annotations

import fcntl
import time
from pathlib import Path

import click

from crdtsync.cli.options import Remote, operator_options, wait_option
from crdtsync.cli.output import say
from crdtsync.errors import WaitTimeout

POLL = 0.02  # s between two looks at the store's lock


@click.command("stop")
@wait_option(30.0)
@operator_options
def command(remote: Remote, wait: float) -> None:
    """End a running node in good order, as SIGTERM does.

    Of a node that is named by its directory it returns once everything is written down there and the directory may
    be copied, moved or opened; exit status 3 when that takes longer.  Of one that is named by its address it returns
    when the node has taken the request.
    """
    with remote.operator() as operator:
        operator.stop()
    directory = Path(remote.nodes[0])
    if not directory.is_dir():
        say("The node is stopping.")
        return
    wait_for_end(directory, wait)
    say("The node has stopped.")


def wait_for_end(directory: Path, seconds: float) -> None:
    """Return once no process holds the store.  Raises WaitTimeout."""
    from crdtsync.storage.directory import LOCK

    ends = time.monotonic() + seconds
    with open(directory / LOCK, "rb") as file:
        while True:
            try:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
                return
            except BlockingIOError:
                if time.monotonic() > ends:
                    raise WaitTimeout(
                        f"The node is stopping, but still holds {directory} after {seconds:g} s.",
                        hint="It ends by itself, after its stop_timeout at the latest.",
                    ) from None
            time.sleep(POLL)
