"""`crdtsync discard KEY ELEMENT...`: removes elements from a set."""

from __future__ import annotations

from typing import Any

import click

from crdtsync.cli.objects import parse_value, write
from crdtsync.cli.options import Remote, field_option, json_option, write_options


@click.command("discard")
@click.argument("key")
@click.argument("elements", nargs=-1, required=True, metavar="ELEMENT...")
@json_option
@field_option
@write_options
def command(
    remote: Remote, key: str, elements: tuple[str, ...], as_json: bool, field: tuple[str, ...], bucket: str, sync: bool,
    token: bool,
) -> None:  # fmt: skip
    """Remove elements from an OR-Set, atomically.

    Elements that are not in the set are ignored. A concurrent add on another node wins.
    """
    content = [parse_value(element, as_json) for element in elements]

    def discard(orset: Any) -> None:
        for element in content:
            orset.discard(element)

    write(remote, bucket, key, field, "orset", discard, sync=sync, token=token)
