"""`crdtsync set KEY VALUE`: writes a register."""

from __future__ import annotations

from datetime import datetime
from typing import Any

import click

from crdtsync.cli.objects import parse_value, write
from crdtsync.cli.options import Instant, Remote, field_option, json_option, ttl_option, write_options

REGISTERS = ("lwwregister", "mvregister", "rankedregister", "maxregister", "minregister", "fwwregister")


@click.command("set")
@click.argument("key")
@click.argument("value")
@click.option("--type", "kind", type=click.Choice(REGISTERS), metavar="TYPE",
              help=f"One of {', '.join(REGISTERS)}.  [default: lwwregister]")  # fmt: skip
@click.option("--mv", is_flag=True, help="Use an MV-Register, which keeps all concurrent writes.")
@click.option("--rank", metavar="RANK", help="For a rankedregister: the value with the greatest rank wins.")
@click.option(
    "--at", type=Instant(), help="For an fwwregister: the time of the write. The earliest write wins.  [default: now]"
)
@ttl_option
@json_option
@field_option
@write_options
def command(
    remote: Remote, key: str, value: str, kind: str | None, mv: bool, rank: str | None, at: datetime | None,
    ttl: float | None, as_json: bool, field: tuple[str, ...], bucket: str, sync: bool, token: bool,
) -> None:  # fmt: skip
    """Set a register to a value.

    VALUE is plain text. With --json it is parsed as a JSON value: 12, true, null, {"a": [1]}, {"$bytes": "AAE="}.

    RANK, and the VALUE of a maxregister or minregister, are parsed whenever they are valid JSON, so that 10 is greater
    than 9. Anything else is text. A write that loses to the current value is not an error.

    A register does not replace an object of another type, such as a counter. The key then holds both, and the command
    warns unless --type or --mv was given.
    """
    from crdtsync.files.dump.formats import from_cell

    if mv and kind not in (None, "mvregister"):
        raise click.UsageError(f"--mv contradicts --type {kind}.")
    kind = kind or ("mvregister" if mv else "lwwregister")
    if (rank is not None) != (kind == "rankedregister"):
        raise click.UsageError("--rank and --type rankedregister must be used together.")
    if at is not None and kind != "fwwregister":
        raise click.UsageError("--at needs --type fwwregister.")
    content = (
        from_cell(value) if kind in ("maxregister", "minregister") and not as_json else parse_value(value, as_json)
    )
    options: dict[str, Any] = {"ttl": ttl}
    if rank is not None:
        options["rank"] = from_cell(rank)
    if at is not None:
        options["at"] = at
    write(remote, bucket, key, field, kind, lambda register: register.set(content, **options), sync=sync, token=token)
