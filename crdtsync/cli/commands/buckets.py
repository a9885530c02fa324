"""`crdtsync buckets`: show which members hold which buckets, and change the buckets of a running node."""

from __future__ import annotations

import time
from collections.abc import Sequence

import click

from crdtsync.cli.options import Function, Remote, operator_options, wait_option
from crdtsync.cli.output import say
from crdtsync.daemon.escape import safe
from crdtsync.errors import BucketNotHeld, LastHolder, WaitTimeout

POLL_INTERVAL = 0.2  # seconds between status calls while a change is in progress
REPORT_INTERVAL = 2.0  # seconds between progress lines
patterns_argument = click.argument("patterns", metavar="PATTERN...", nargs=-1, required=True)
force_option = click.option("--force", is_flag=True, help="Drop buckets that no other member holds, losing their data.")


def change_options(function: Function) -> Function:
    """Add the argument and options of a command that changes a node's buckets."""
    return patterns_argument(wait_option(600.0)(operator_options(function)))


@click.group("buckets")
def command() -> None:
    """Show which members hold which buckets, and change the buckets of a node.

    A PATTERN is a bucket's name, or a prefix followed by "*". Quote it, so that the shell does not expand it.
    """


@command.command("show")
@operator_options
def show(remote: Remote) -> None:
    """Show the buckets that each member holds, and the members that hold each bucket pattern."""
    from crdtsync.cli.placement_report import overview

    with remote.operator() as operator:
        status = operator.status()
    remote.printer.one(status["placement"], list(overview(status)))


@command.command("add")
@change_options
def add(remote: Remote, patterns: Sequence[str], wait: float) -> None:
    """Make a node hold more buckets, and wait until it has copied them."""
    _change(remote, patterns, (), False, wait)


@command.command("drop")
@force_option
@change_options
def drop(remote: Remote, patterns: Sequence[str], force: bool, wait: float) -> None:
    """Make a node give up buckets, and wait until it has deleted them.

    The node stops taking writes to them at once. It deletes its copy when another holder has all of it on disk.
    """
    _change(remote, (), patterns, force, wait)


@command.command("set")
@force_option
@change_options
def set_(remote: Remote, patterns: Sequence[str], force: bool, wait: float) -> None:
    """Make a node hold exactly these buckets, adding and dropping as needed."""
    _change(remote, patterns, ("*",), force, wait)


def _change(remote: Remote, add: Sequence[str], drop: Sequence[str], force: bool, wait: float) -> None:
    """Start a change, and report its progress until it is complete. Raises WaitTimeout."""
    from crdtsync.cli.placement_report import progress

    with remote.operator() as operator:
        wanted = operator.change_buckets(add, drop, force)
        deadline, report_at = time.monotonic() + wait, time.monotonic() + REPORT_INTERVAL / 2
        while doing := progress(status := operator.status()):
            if time.monotonic() >= deadline:
                raise WaitTimeout(
                    f"After {wait:g} s, {status['node']} is still {doing}.", changed="The change continues.",
                    hint="Follow it with `crdtsync buckets show`, and check that another holder is reachable.",
                )  # fmt: skip
            if time.monotonic() >= report_at:
                say(safe(f"{status['node']} is {doing}."))
                report_at = time.monotonic() + REPORT_INTERVAL
            time.sleep(POLL_INTERVAL)
    own = status["placement"]["own"]
    if status["edge"]:
        say("Change `buckets` in the settings too: an edge node applies them again at its next start.")
        blocked = status["edge"]["blocked"]
        if reasons := [f"{pattern}: {blocked[pattern]}" for pattern in add if pattern in blocked]:
            raise BucketNotHeld(
                f"{status['node']} cannot exchange {' '.join(reasons)}", changed="The rest of the change is complete.",
                hint="Fix that on the servers, or remove a mistyped pattern with `crdtsync buckets drop`.",
            )  # fmt: skip
    if kept := [pattern for pattern in own["buckets"] if pattern not in wanted]:
        text = f"{status['node']} has kept {', '.join(kept)}: the other holders left, or it was changed again."
        raise LastHolder(text, changed="The rest of the change is complete.")
    remote.printer.one(own, [safe(f"{status['node']} holds: {', '.join(own['buckets']) or 'no buckets'}")])
