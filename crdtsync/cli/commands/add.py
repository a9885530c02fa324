"""`crdtsync add KEY ELEMENT...`: adds elements to a set."""

from __future__ import annotations

import click

from crdtsync.cli.objects import parse_value, write
from crdtsync.cli.options import Remote, field_option, json_option, write_options


@click.command("add")
@click.argument("key")
@click.argument("elements", nargs=-1, required=True, metavar="ELEMENT...")
@click.option(
    "--type",
    "kind",
    type=click.Choice(("orset", "gset")),
    default="orset",
    metavar="TYPE",
    help="orset (elements can be removed) or gset (grow-only).  [default: orset]",
)
@json_option
@field_option
@write_options
def command(
    remote: Remote, key: str, elements: tuple[str, ...], kind: str, as_json: bool, field: tuple[str, ...], bucket: str,
    sync: bool, token: bool,
) -> None:  # fmt: skip
    """Add elements to a set, atomically.

    Elements are plain text. With --json, each one is parsed as a JSON value.
    """
    content = [parse_value(element, as_json) for element in elements]
    write(remote, bucket, key, field, kind, lambda set_: set_.update(content), sync=sync, token=token)
