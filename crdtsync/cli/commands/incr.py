"""`crdtsync incr KEY [N]`: increments a counter."""

from __future__ import annotations

import click

from crdtsync.cli.objects import write
from crdtsync.cli.options import Integer, Remote, field_option, write_options


@click.command("incr")
@click.argument("key")
@click.argument("n", type=Integer(min=1), default=1, metavar="[N]")
@click.option(
    "--type",
    "kind",
    type=click.Choice(("pncounter", "gcounter", "boundedcounter")),
    default="pncounter",
    metavar="TYPE",
    help="pncounter (up and down), gcounter (up only) or boundedcounter (never below zero).  [default: pncounter]",
)
@field_option
@write_options
def command(
    remote: Remote, key: str, n: int, kind: str, field: tuple[str, ...], bucket: str, sync: bool, token: bool
) -> None:
    """Increment a counter.

    N defaults to 1. Concurrent changes on other nodes are all counted.
    """
    write(remote, bucket, key, field, kind, lambda counter: counter.increment(n), sync=sync, token=token)
