"""`crdtsync count KEY LEVEL`: records the level of a ledger."""

from __future__ import annotations

from datetime import datetime

import click

from crdtsync.cli.objects import write
from crdtsync.cli.options import Instant, Remote, field_option, write_options


@click.command("count")
@click.argument("key")
@click.argument("level", type=int)
@click.option("--at", type=Instant(), help="Time of the count, such as 2026-01-31T09:30:00Z.  [default: now]")
@field_option
@write_options
def command(
    remote: Remote, key: str, level: int, at: datetime | None, field: tuple[str, ...], bucket: str, sync: bool,
    token: bool,
) -> None:  # fmt: skip
    """Record the level of a ledger, as after a stock count.

    The latest count supersedes all movements up to its time; later movements are added to it.
    """
    write(remote, bucket, key, field, "ledger", lambda ledger: ledger.count(level, at=at), sync=sync, token=token)
