"""`crdtsync post KEY ID AMOUNT`: records a movement in a ledger."""

from __future__ import annotations

from datetime import datetime

import click

from crdtsync.cli.objects import write
from crdtsync.cli.options import Instant, Remote, field_option, write_options


@click.command("post")
@click.argument("key")
@click.argument("id")
@click.argument("amount", type=int)
@click.option("--at", type=Instant(), help="Time of the movement, such as 2026-01-31T09:30:00Z.  [default: now]")
@field_option
@write_options
def command(
    remote: Remote, key: str, id: str, amount: int, at: datetime | None, field: tuple[str, ...], bucket: str,
    sync: bool, token: bool,
) -> None:  # fmt: skip
    """Record a movement in a ledger.

    An ID counts once, however often and on whichever nodes it is posted; another AMOUNT revises it. A negative amount
    goes after --, as in: crdtsync post stock order-17 -- -3
    """
    write(remote, bucket, key, field, "ledger", lambda ledger: ledger.post(id, amount, at=at), sync=sync, token=token)
