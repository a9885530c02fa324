"""Entry point of the `crdtsync` command: lists the commands, and turns errors into a message and an exit code.

EXIT_CODES documents the exit codes. Data goes to standard output and everything else to standard error. Colours are off
with NO_COLOR or without a terminal.
"""

from __future__ import annotations

import atexit
import contextlib
import gc
import io
import os
import signal
import sys
import threading
from collections.abc import Iterator, Sequence
from importlib import import_module
from types import FrameType

import click

from crdtsync.cli.groups import LazyGroup, print_all_commands
from crdtsync.cli.output import colours
from crdtsync.daemon.escape import safe
from crdtsync.errors import CrdtsyncError

SECTIONS = {
    "Running a node": {
        "start": "Run a node that stores its data in DIR.",
        "stop": "Stop a running node gracefully, as SIGTERM does.",
        "backup": "Create, verify, restore and merge backups.",
        "check": "Check the data directory of a stopped node for corruption.",
        "compact": "Shrink a node's row table by returning its free space to the file system.",
        "doctor": "Check ports, certificates, clocks, disk and versions, and say what to fix.",
        "config": "Show, validate and list settings.",
        "tls": "Create, renew and inspect TLS certificates.",
    },
    "Hub": {
        "hub": "Set up, watch and correct the hub, which keeps your systems in step.",
    },
    "Data": {
        "get": "Print the value of a key.",
        "set": "Set a register to a value.",
        "update": "Merge a JSON record into a map, atomically.",
        "incr": "Increment a counter.",
        "decr": "Decrement a counter.",
        "post": "Record a movement in a ledger.",
        "count": "Record the level of a ledger, as after a stock count.",
        "add": "Add elements to a set, atomically.",
        "discard": "Remove elements from an OR-Set, atomically.",
        "enable": "Switch a flag on.",
        "disable": "Switch a flag off.",
        "delete": "Delete a key, or all keys with a prefix.",
        "expire": "Set or remove the expiry time of a key.",
        "ttl": "Print the seconds until a key expires.",
        "keys": "List keys.",
        "scan": "List keys with their types and values.",
        "sql": "Run SQL queries.",
        "import": "Import from Redis or an NDJSON, CSV, xlsx or Parquet file.",
        "export": "Export objects to an NDJSON, CSV, xlsx or Parquet file.",
        "watch": "Print changes as they happen.",
        "consumers": "List and delete change feed consumers.",
    },
    "Cluster": {
        "status": "Show a node's peers, replication lag, storage and warnings.",
        "members": "List the members of the cluster.",
        "buckets": "Show which members hold which buckets, and change the buckets of a node.",
        "workers": "Show the workers of a running node, or change their number.",
        "join": "Join a running node to a cluster.",
        "leave": "Remove a running node from its cluster gracefully.",
        "evict": "Remove a permanently lost member from the cluster.",
        "sync": "Exchange the changes of the stopped node in DIR with its cluster, and exit.",
        "rescue": "Show, replay or drop writes that a node saved before a full resync.",
        "digest": "Print a hash of each node's data, to check that replicas have converged.",
        "token": "Print a consistency token for a node's current state.",
        "wait-for": "Wait until a node has all writes that a token covers.",
    },
    "Access control": {
        "access": "Manage users, roles and tokens, and switch access control on.",
        "audit": "Show and verify the audit log.",
    },
    "Tools": {
        "demo": "Run a demo that replays real data while nodes fail.",
        "bench": "Benchmark crdtsync and other systems on this machine.",
        "simulate": "Run deterministic cluster simulations with fault injection.",
        "completion": "Print a shell completion script.",
        "version": "Print the versions of crdtsync, Python and the operating system.",
    },
}
DAILY = {  # what `--help` lists, in 24 lines of 80 columns
    "The store (name a running node with --node DIR)": {
        "start, stop": "Run a node, with --hub FILE the hub too, and stop it.",
        "status": "Show a node's peers, lag, storage and warnings.",
        "members": "List the members of the cluster.",
        "get, set, delete": "Read, write and delete a key.",
        "keys, sql": "List keys, and query records and tables.",
        "backup": "Create, verify and restore backups.",
        "doctor": "Check the installation, and say what to fix.",
    },
    "The hub (begin with `crdtsync hub init`)": {
        "hub init, hub plan": "Write a hub file, and show what a start would change.",
        "hub status": "Show the systems, and what needs attention.",
        "hub conflicts": "List and settle what waits for your decision.",
        "hub dlq": "List and retry the changes that failed (dead letters).",
        "hub why, hub undo": "Explain where a value came from, and revert a change.",
    },
}
COMMANDS = {name: summary for section in SECTIONS.values() for name, summary in section.items()}
EXIT_CODES = {
    0: "success",
    1: "failure",
    2: "usage error: an invalid flag, argument or setting",
    3: "no node was reachable, or a timeout expired",
    4: "access denied by the node, TLS or the file system",
    5: "invalid data: a key, value, token or file",
    130: "interrupted by ^C",
    143: "terminated by SIGTERM. After SIGHUP the code is 129. `crdtsync start` exits with 0 after either signal.",
}
FAILURE, UNREACHABLE, DENIED, INTERRUPTED = 1, 3, 4, 130
TERMINATION_SIGNALS = tuple(each for each in signal.Signals if each.name in ("SIGTERM", "SIGHUP"))


def print_version(ctx: click.Context, option: click.Parameter, wanted: bool) -> None:
    """Handle `--version` by running the `version` command."""
    if wanted:
        ctx.invoke(import_module("crdtsync.cli.commands.version").command)
        ctx.exit()


@click.command(
    cls=LazyGroup,
    package="crdtsync.cli.commands",
    sections=SECTIONS,
    daily=DAILY,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110},
)
@click.option("--version", is_flag=True, expose_value=False, callback=print_version, help=COMMANDS["version"])
@click.option(
    "--help-all",
    is_flag=True,
    expose_value=False,
    callback=print_all_commands,
    help="List all commands. `crdtsync hub --help` lists the hub's.",
)
def crdtsync() -> None:
    """A replicated store, and a hub that keeps databases and shops in step."""


def _fill_closed_streams() -> None:
    """Open /dev/null on any standard file descriptor that is closed (as with `2>&-`).

    Otherwise the next file opened would get descriptor 2, and gRPC's messages would be written into it.
    """
    while (number := os.open(os.devnull, os.O_RDWR)) <= 2:
        if number == 1:
            sys.stdout = os.fdopen(number, "w", closefd=False)
        elif number == 2:
            sys.stderr = os.fdopen(number, "w", closefd=False)
    os.close(number)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command and return its exit code. `arguments` defaults to the process's arguments."""
    if arguments is None:
        ensure_utf8_mode()
        atexit.register(gc.freeze)  # collecting the modules at exit takes a sixth of a short command's time
    _fill_closed_streams()
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="backslashreplace")  # the terminal's encoding may not cover the data
    try:
        with raise_on_termination():
            # On Windows, click would replace `*`, `~` and `$NAME` in keys and values, however they are quoted.
            status = crdtsync.main(arguments, prog_name="crdtsync", standalone_mode=False, windows_expand_args=False)
        flush()
        return status if isinstance(status, int) else 0
    except click.ClickException as error:  # usage
        error.show(sys.stderr)
        if isinstance(error, click.NoSuchOption) and error.option_name[1:2].isdigit():
            click.echo("Put -- before an argument that starts with -, as in: crdtsync set KEY -- -5", err=True)
        return error.exit_code
    except CrdtsyncError as error:
        # omit the default, "nothing was changed"
        done = error.changed if error.changed != CrdtsyncError.changed else ""
        print_error(f"{error.message} {done}".rstrip(), error.hint)
        return error.exit_code
    except Terminated as ended:
        print_error("terminated.")
        return 128 + ended.signal
    except (KeyboardInterrupt, click.Abort):
        print_error("interrupted.")
        return INTERRUPTED
    except BrokenPipeError:  # the reader closed the pipe, as `head` does: exit silently
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return FAILURE
    except OSError as error:
        print_error(str(error))
        return exit_code(error)


def ensure_utf8_mode() -> None:
    """Use UTF-8 as keys and values do.  If the locale is another, that takes a new start in Python's UTF-8 mode."""
    if sys.getfilesystemencoding() != "utf-8" and sys.executable:
        from crdtsync.support.portable import command_line

        os.execv(sys.executable, [os.fsencode(sys.executable), b"-X", b"utf8", *command_line()])
    for stream in () if "PYTHONIOENCODING" in os.environ else (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(encoding="utf-8")  # Windows gives files and pipes the code page of its language


class Terminated(BaseException):
    """Raised on one of the termination signals, so that a command cleans up as it does after ^C."""

    def __init__(self, number: int) -> None:
        self.signal = number


@contextlib.contextmanager
def raise_on_termination() -> Iterator[None]:
    """Turn the termination signals into a Terminated exception inside the block."""
    # Keep handlers that are already set: nohup ignores SIGHUP.
    handled = [number for number in TERMINATION_SIGNALS if signal.getsignal(number) == signal.SIG_DFL]
    if threading.current_thread() is not threading.main_thread():
        handled = []
    for number in handled:
        signal.signal(number, _terminate)
    try:
        yield
    finally:
        for number in handled:
            signal.signal(number, signal.SIG_DFL)


def _terminate(number: int, frame: FrameType | None) -> None:
    raise Terminated(number)


def exit_code(error: OSError) -> int:
    """Return the exit code for an OSError."""
    if isinstance(error, ConnectionError | TimeoutError):
        return UNREACHABLE
    return DENIED if isinstance(error, PermissionError) else FAILURE


def flush() -> None:
    """Flush standard output now, while a broken pipe is still handled silently, rather than at interpreter exit."""
    if sys.stdout is not None:  # None if the parent process closed it
        sys.stdout.flush()


def print_error(message: str, hint: str = "") -> None:
    """Print an error on standard error, followed by a line with the hint."""
    click.secho("crdtsync: ", fg="red", bold=True, nl=False, err=True, color=colours())
    click.echo(safe(message), err=True)
    if hint:
        click.echo(f"  {safe(hint)}", err=True)


if __name__ == "__main__":
    sys.exit(main())
