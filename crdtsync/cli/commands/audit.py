"""`crdtsync audit`: shows and verifies the audit log."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any

import click
import msgspec

from crdtsync.cli.commands.hub.common import since_option
from crdtsync.cli.options import FilePath, Integer, Remote, operator_options
from crdtsync.cli.output import say
from crdtsync.errors import InvalidValue
from crdtsync.support import utf8

COLUMNS = ("time", "node", "user", "action", "target", "outcome", "detail")
UINT32_MAX = 2**32 - 1


class Anchor(msgspec.Struct):
    """The end of a chain, in the JSON output of `verify`."""

    node: str
    chain: str
    seq: Annotated[int, msgspec.Meta(ge=0, le=2**48)]
    hash: str


@click.group("audit")
def command() -> None:
    """Show and verify the audit log.

    Every node records who did what while access control is on. The log is replicated, so any node has all of it.
    """


@command.command("tail")
@click.option("--limit", type=Integer(1, 10_000), default=50, metavar="N", help="Number of entries.  [default: 50]")
@click.option("--user", default="", metavar="NAME", help="Only this user's entries.")
@click.option(
    "--action", default="", metavar="PREFIX", help="Only actions whose name starts with this prefix, such as `hub`."
)
@click.option(
    "--target",
    default="",
    metavar="TEXT",
    help="Only entries whose target contains this text, such as a conflict's id.",
)
@click.option("--outcome", type=click.Choice(("ok", "denied", "failed", "requested")), help="Only this outcome.")
@since_option
@operator_options
def tail(remote: Remote, since: float | None, **filters: Any) -> None:
    """Print the last entries of all nodes, oldest first.

    With --output json or ndjson, entries also have the caller's address, the kind of credential and the hashes.
    """
    with remote.operator() as operator:
        entries = operator.audit_tail(since=min(max(int(since or 0), 0), UINT32_MAX), **filters)
    if remote.output == "table":
        entries = [_shown(entry) for entry in entries]
    remote.printer.rows(entries, COLUMNS, empty="There are no matching entries.")


def _shown(entry: dict[str, Any]) -> dict[str, Any]:
    repeats = f"({entry['count']:,} times) " if entry["count"] > 1 else ""
    detail = f"{repeats}{entry['detail']}".strip()
    return entry | {"time": f"{entry['time'][:19]}Z", "target": entry["target"] or None, "detail": detail or None}


@command.command("verify")
@click.option(
    "--anchors", type=FilePath(exists=True), metavar="FILE",
    help="The output of an earlier `audit verify --output json`. The check fails if entries that the log had then are "
    "gone.",
)  # fmt: skip
@operator_options
def verify(remote: Remote, anchors: Path | None) -> int:
    """Check the audit log for changed, missing and truncated entries. Exit status 1 if there are any.

    Someone with a node's files or key can recompute a whole chain. Only --anchors, kept elsewhere, reveals that.
    """
    try:
        earlier = msgspec.json.decode(utf8.decode(anchors.read_bytes()), type=list[Anchor]) if anchors else []
    except (msgspec.DecodeError, ValueError) as error:
        hint = "Create it with `crdtsync audit verify --output json`."
        raise InvalidValue(f"{anchors} does not hold anchors: {error}.", hint=hint) from None
    with remote.operator() as operator:
        reports = operator.audit_verify(msgspec.to_builtins(earlier))
    rows = [report | {"result": "FAILED" if report["problems"] else "intact"} for report in reports]
    remote.printer.rows(rows, ("node", "chain", "entries", "first", "seq", "result"), empty="The audit log is empty.")
    for report in reports:
        for line in (*report["problems"], *report["notes"]):
            say(f"{report['node']}, {report['chain']}: {line}")
    return int(any(report["problems"] for report in reports))
