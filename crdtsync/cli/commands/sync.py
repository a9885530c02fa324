"""`crdtsync sync DIR`: opens a stopped node, exchanges changes, and closes it again."""

from __future__ import annotations

import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from crdtsync.cli.flags import SettingsCommand, config_option, gather_settings
from crdtsync.cli.options import Duration, output_option
from crdtsync.cli.output import Printer, say
from crdtsync.daemon.escape import safe
from crdtsync.errors import StoreInUse, WaitTimeout

if TYPE_CHECKING:
    from crdtsync.config import Config
    from crdtsync.node.exchange import SyncProgress

INCOMPLETE = 1  # exit status: some buckets could not be exchanged
TERMINAL_INTERVAL, LOG_INTERVAL = 0.1, 5.0  # s between progress lines on a terminal, and elsewhere
NAMES_SHOWN = 3


@click.command("sync", cls=SettingsCommand)
@click.argument("directory", required=False, metavar="[DIR]")
@config_option
@click.option(
    "--timeout", type=Duration(0, 1e9, min_open=True), metavar="SECONDS",
    help="Time limit of the exchange. A new node's first copy continues while it makes progress.  [default: no limit, "
    "but it gives up if it makes no progress for --join-timeout]",
)  # fmt: skip
@click.option("--json", "as_json", is_flag=True, help="The same as --output json.")
@output_option
def command(
    directory: str | None, config: Path | None, timeout: float | None, as_json: bool, output: str, **flags: Any
) -> int:
    """Exchange the changes of the stopped node in DIR with its cluster, and exit.

    An edge node's directory remembers its servers, buckets and TLS files. Settings that you pass replace the remembered
    ones. To create an edge node, pass --role edge and --join. For a member, pass the same settings as for `crdtsync
    start`.

    Exit status 0 if everything was exchanged, 1 if some buckets could not be, 3 if no server was reachable or the time
    ran out, and 4 if the servers deny the node. Unsent changes always stay in DIR.
    """
    from crdtsync.daemon.logs import configure
    from crdtsync.node.node import Node

    path, settings = resolve(config, flags if directory is None else flags | {"directory": directory}, timeout)
    configure("text", "error")
    began = time.monotonic()
    try:
        with ProgressLine() as line, Node(path, settings, progress=line.show) as node:
            final = node.sync_now(timeout, progress=line.show)
            status = node.status()
    except StoreInUse as error:
        raise StoreInUse(error.message, hint="A running node exchanges changes by itself.") from None
    except WaitTimeout as error:
        raise WaitTimeout(error.message, changed="Unsent changes are kept.", hint="Run it again to resume.") from None
    traffic = status["counters"]  # unlike the result's figures, these include the first copy
    peers = sorted(name for name, peer in status["peers"].items() if peer["state"] == "up")
    sent, received = traffic.get("bytes_sent", 0), traffic.get("bytes_received", 0)
    seconds = round(time.monotonic() - began, 3)
    result = {
        "node": node.name, "complete": not final.blocked, "pending": final.pending, "blocked": final.blocked,
        "bytes_sent": sent, "bytes_received": received, "seconds": seconds, "peers": peers,
    }  # fmt: skip
    for bucket, reason in final.blocked.items():
        say(f"Not exchanged: {bucket}: {reason}")
    whom = f" from {', '.join(peers)}" if peers else ""  # not always one in --join: the node knows other servers
    moved = f"sent {sent:,} bytes and received {received:,}{whom} in {seconds:.1f} s"
    summary = f"{node.name}: {moved}; {final.pending:,} pending."
    Printer("json" if as_json else output).one(result, [safe(summary)])
    return INCOMPLETE if final.blocked else 0


def resolve(file: Path | None, flags: dict[str, Any], timeout: float | None) -> tuple[Path, Config]:
    """Return the directory and the node's settings: those that it remembers, overridden by the given ones."""
    from crdtsync.daemon.settings.sources import DEFAULT, Given, effective, from_table
    from crdtsync.node.role import remembered

    given = gather_settings(file, flags)
    directory = next((each.value for each in reversed(given) if each.name == "directory"), "")
    if not directory or not isinstance(directory, str):
        raise click.UsageError("Missing argument 'DIR': the node's data directory.")
    before = [*from_table(remembered(Path(directory)), f"remembered by {directory}")]
    if timeout is not None:  # it also limits the first copy, which is part of opening
        before.append(Given("join_timeout", timeout, "flag --timeout"))
    settings = effective([*before, *given])
    if not settings.config.is_edge and settings.origins["listen"] == DEFAULT:
        raise click.UsageError(
            f"{directory} is not an edge node's directory. Pass --role edge and --join to create one, or a member's "
            "settings, including --listen."
        )
    return Path(directory), settings.config


class ProgressLine:
    """Shows progress on standard error: one line that changes on a terminal, and otherwise a line now and then."""

    def __init__(self) -> None:
        self._terminal = sys.stderr.isatty()
        self._interval = TERMINAL_INTERVAL if self._terminal else LOG_INTERVAL
        self._shown_at = time.monotonic()

    def show(self, progress: SyncProgress) -> None:
        """Show these figures, unless others were shown a moment ago."""
        if progress.done or time.monotonic() - self._shown_at < self._interval:
            return
        self._shown_at = time.monotonic()
        doing = f"Exchanging {', '.join(progress.buckets_left[:NAMES_SHOWN])}".strip()
        text = safe(
            f"{doing if progress.online else 'Connecting'}: {progress.pending:,} pending, "
            f"{progress.bytes_sent:,} bytes sent, {progress.bytes_received:,} received"
        )
        click.echo(f"\r{text}\x1b[K" if self._terminal else text, err=True, nl=not self._terminal)

    def __enter__(self) -> ProgressLine:
        return self

    def __exit__(self, *_: object) -> None:
        if self._terminal:
            click.echo("\r\x1b[K", err=True, nl=False)
