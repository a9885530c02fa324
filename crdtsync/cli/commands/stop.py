"""`crdtsync stop`: stops a running node."""

from __future__ import annotations

import time
from pathlib import Path

import click

from crdtsync.cli.options import Remote, operator_options, wait_option
from crdtsync.cli.output import say
from crdtsync.errors import WaitTimeout
from crdtsync.support.portable.locks import is_locked

POLL = 0.02  # seconds between attempts to take the store's lock


@click.command("stop")
@wait_option(30.0)
@operator_options
def command(remote: Remote, wait: float) -> None:
    """Stop a running node gracefully, as SIGTERM does.

    If --node is a directory, the command returns once the node has flushed and closed it, so that it can be copied,
    moved or opened. Exit status 3 if that takes longer than --wait. If --node is an address, the command returns once
    the node has accepted the request.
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
    """Wait until no process holds the store's lock. Raises WaitTimeout after `seconds`."""
    from crdtsync.storage.directory import LOCK

    deadline = time.monotonic() + seconds
    while is_locked(directory / LOCK):
        if time.monotonic() > deadline:
            raise WaitTimeout(
                f"The node is stopping, but still holds {directory} after {seconds:g} s.",
                hint="It will exit by itself, at the latest after its stop_timeout.",
            )
        time.sleep(POLL)
