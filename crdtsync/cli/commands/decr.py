"""`crdtsync decr KEY [N]`: decrements a counter."""

from __future__ import annotations

import click

from crdtsync.cli.objects import write
from crdtsync.cli.options import SECONDS, Integer, Remote, field_option, write_options
from crdtsync.errors import RightsElsewhere


@click.command("decr")
@click.argument("key")
@click.argument("n", type=Integer(min=1), default=1, metavar="[N]")
@click.option("--type", "kind", type=click.Choice(("pncounter", "boundedcounter")), default="pncounter", metavar="TYPE",
              help="pncounter, or boundedcounter, which never goes below zero.  [default: pncounter]")  # fmt: skip
@click.option("--wait", type=SECONDS, metavar="SECONDS",
              help="For a boundedcounter: how long to wait for N to become available.")  # fmt: skip
@field_option
@write_options
def command(
    remote: Remote, key: str, n: int, kind: str, wait: float | None, field: tuple[str, ...], bucket: str, sync: bool,
    token: bool,
) -> None:  # fmt: skip
    """Decrement a counter.

    N defaults to 1. Concurrent changes on other nodes are all counted.

    If a bounded counter holds less than N, it is left unchanged and the exit status is 1. Each node may spend only its
    own share of a bounded counter. So the command also fails if this node's share is too small, and the other nodes do
    not transfer enough of theirs within two seconds, or within --wait.
    """
    if wait is not None and kind != "boundedcounter":
        raise click.UsageError("--wait needs --type boundedcounter.")
    options = {} if wait is None else {"timeout": wait}
    try:
        write(remote, bucket, key, field, kind, lambda counter: counter.decrement(n, **options), sync=sync, token=token)
    except RightsElsewhere as error:
        error.hint = "The rights have been requested. Try again, or wait longer with --wait SECONDS."
        raise
