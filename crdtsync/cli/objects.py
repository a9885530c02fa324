"""Helpers for the data commands: writing through a handle, parsing values and formatting objects."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import click

from crdtsync.cli.options import Remote
from crdtsync.cli.output import as_json, say
from crdtsync.daemon.escape import safe
from crdtsync.errors import CrdtsyncError

if TYPE_CHECKING:
    from crdtsync.client.sync.bucket import RemoteBucket

WARNING_TIMEOUT = 5.0  # seconds that a finished write may spend on looking for other types


def write(
    remote: Remote, bucket: str, key: str, fields: Sequence[str], kind: str, act: Callable[[Any], None],
    *, sync: bool, token: bool,
) -> None:  # fmt: skip
    """Call `act` on the handle of a key or field, and print the write's token if requested."""
    from crdtsync.client.objects import handle

    with remote.client() as client:
        within = client.bucket(bucket)
        write_in(remote, within, lambda: act(handle(within, key, fields, kind)), sync=sync, token=token)
        if not fields and not _type_was_chosen():  # a field refuses a second type
            with suppress(CrdtsyncError), client.deadline(WARNING_TIMEOUT):  # the write has succeeded in any case
                _warn_of_other_types(within, key, kind)


def _type_was_chosen() -> bool:
    """Return whether the command line names the type, in which case a second object is taken to be intended."""
    source = click.get_current_context().get_parameter_source
    return click.core.ParameterSource.COMMANDLINE in (source("kind"), source("mv"))


def _warn_of_other_types(bucket: RemoteBucket, key: str, kind: str) -> None:
    """Warn if a key holds other objects beside the one just written. Each type under a key is a separate object."""
    from crdtsync.client.objects import run_queries
    from crdtsync.datatypes.registry import BY_NAME
    from crdtsync.transport.pb import data_pb2 as pb

    names = sorted(BY_NAME)
    results = run_queries(bucket, [pb.Query(place=pb.Place(key=key, type=name), exists=True) for name in names])
    held = [name for name, result in zip(names, results, strict=True) if result.truth]
    if kind in held and (others := [name for name in held if name != kind]):
        say(
            f"Warning: {key} also holds a separate {' and '.join(others)}, which this write to its {kind} did not "
            "change. `crdtsync get` shows them all, and `crdtsync delete --type` removes one."
        )


def write_in(remote: Remote, bucket: RemoteBucket, act: Callable[[], object], *, sync: bool, token: bool) -> None:
    """Run writes to a bucket as one batch, and print its token if requested."""
    with bucket.batch(sync=sync) as scope:
        act()
    if token or remote.output != "table":
        remote.printer.one({"token": scope.token}, [safe(scope.token)])


def report_missing(key: str, fields: Sequence[str]) -> int:
    """Report that a key or field does not exist, and return the exit status."""
    say(f"{'/'.join([key, *fields])} does not exist.")
    return 1


def parse_value(text: str, as_json: bool) -> Any:
    """Parse a value from the command line. Raises InvalidValue."""
    from crdtsync.rows import jsonform

    return jsonform.loads(text) if as_json else text


def row(key: str, path: Sequence[str], kind: str, value: Any) -> dict[str, Any]:
    """Return an object as an output row, with its value in the JSON form."""
    from crdtsync.client.objects import SETS
    from crdtsync.rows import jsonform

    elements = jsonform.in_order(value) if kind in SETS and isinstance(value, set) else value
    return {"key": key, "path": list(path), "type": kind, "value": jsonform.encode(elements)}


def for_table(rows: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the rows with each field path appended to its key, as in key/field."""
    return [{**each, "key": "/".join([each["key"], *each["path"]])} for each in rows]


def bare(value: Any) -> list[str]:
    """Format a value alone, for scripts: text unquoted, and one line per element of a list."""
    return [text for one in (value if isinstance(value, list) else [value]) for text in [_bare(one)]]


def _bare(value: Any) -> str:
    return safe(value) if isinstance(value, str) else as_json(value)
