"""`crdtsync update KEY RECORD`: merges a JSON object into a map."""

from __future__ import annotations

import sys

import click

from crdtsync.cli.objects import parse_value, write
from crdtsync.cli.options import Remote, field_option, ttl_option, write_options
from crdtsync.errors import InvalidValue


@click.command("update")
@click.argument("key")
@click.argument("record")
@ttl_option
@field_option
@write_options
def command(
    remote: Remote, key: str, record: str, ttl: float | None, field: tuple[str, ...], bucket: str, sync: bool,
    token: bool,
) -> None:  # fmt: skip
    """Merge a JSON record into a map, atomically.

    RECORD is a JSON object, such as {"title": "Widget", "price": {"$decimal": "12.50"}}; - reads it from standard
    input. Nested objects become nested maps, and other values become registers. Fields not in RECORD are unchanged.
    """
    fields = parse_value(_standard_input() if record == "-" else record, as_json=True)
    if type(fields) is not dict:
        raise InvalidValue("RECORD must be a JSON object of fields.", hint="Write a single value with `crdtsync set`.")
    write(remote, bucket, key, field, "map", lambda map: map.update(fields, ttl=ttl), sync=sync, token=token)


def _standard_input() -> str:
    try:
        return sys.stdin.buffer.read().decode("utf-8-sig")
    except UnicodeDecodeError as error:
        raise InvalidValue(f"Standard input is not UTF-8 at byte {error.start}.", hint="") from None
