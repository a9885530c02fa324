"""`crdtsync set KEY VALUE`: writes a register."""

from __future__ import annotations

from datetime import datetime
from typing import Any

import click

from crdtsync.cli.objects import given, write
from crdtsync.cli.options import Instant, Remote, field_option, json_option, ttl_option, write_options

REGISTERS = ("lwwregister", "mvregister", "rankedregister", "maxregister", "minregister", "fwwregister")


@click.command("set")
@click.argument("key")
@click.argument("value")
@click.option("--type", "kind", type=click.Choice(REGISTERS), metavar="TYPE",
              help=f"One of {', '.join(REGISTERS)}.  [lwwregister]")  # fmt: skip
@click.option("--mv", is_flag=True, help="An MV-Register, which keeps what others write at the same time.")
@click.option("--rank", metavar="RANK", help="For a rankedregister: the value with the greatest rank wins.")
@click.option("--at", type=Instant(), help="For an fwwregister: the time of the write; the earliest wins.  [now]")
@ttl_option
@json_option
@field_option
@write_options
def command(
    remote: Remote, key: str, value: str, kind: str | None, mv: bool, rank: str | None, at: datetime | None,
    ttl: float | None, as_json: bool, field: tuple[str, ...], bucket: str, sync: bool, token: bool,
) -> None:  # fmt: skip
    """Set a register to a value.

    VALUE is text as it stands; with --json it is in the JSON form: 12, true, null, {"a": [1]}, {"$bytes": "AAE="}.

    RANK, and the VALUE of a maxregister or minregister, are in the JSON form whenever they are valid JSON, so that 10
    is greater than 9.  Anything else is text.  A write that loses to the present value is not an error.
    """
    from crdtsync.files.dump.formats import from_cell

    if mv and kind not in (None, "mvregister"):
        raise click.UsageError(f"--mv contradicts --type {kind}.")
    kind = kind or ("mvregister" if mv else "lwwregister")
    if (rank is not None) != (kind == "rankedregister"):
        raise click.UsageError("--rank and --type rankedregister need each other.")
    if at is not None and kind != "fwwregister":
        raise click.UsageError("--at needs --type fwwregister.")
    content = from_cell(value) if kind in ("maxregister", "minregister") and not as_json else given(value, as_json)
    options: dict[str, Any] = {"ttl": ttl}
    if rank is not None:
        options["rank"] = from_cell(rank)
    if at is not None:
        options["at"] = at
    write(remote, bucket, key, field, kind, lambda register: register.set(content, **options), sync=sync, token=token)
