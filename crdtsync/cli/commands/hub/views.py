"""`crdtsync hub events`, `view` and `report`."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from datetime import datetime
from typing import TYPE_CHECKING, Any

import click

from crdtsync.cli.commands.hub.common import (
    Row,
    filter_option,
    given,
    limit_option,
    lines_of,
    list_output_option,
    plural,
    print_rows,
    since_option,
    with_hub,
)
from crdtsync.cli.options import Integer
from crdtsync.cli.output import Printer, say

if TYPE_CHECKING:
    from crdtsync.hub.store.state import State

COLUMNS = {
    "source_events": ("received", "system", "type", "status", "records", "correlation"),
    "sync_state": ("entity", "key", "system", "flow", "status", "version", "last_sync"),
    "conflict_log": ("id", "time", "entity", "key", "field", "policy", "status", "winner", "by", "sides"),
    "dead_letters": ("id", "time", "kind", "system", "entity", "key", "attempts", "reason"),
    "sync_metrics": ("minute", "flow", "direction", "count", "errors", "retries", "p50_ms", "p95_ms", "p99_ms"),
}
EVENT_STATUSES = ("applied", "unchanged", "duplicate", "filtered", "ignored", "quarantined", "dry_run")


def print_view(store: State, output: str, name: str, limit: int | None, filters: Row, empty: str) -> None:
    from crdtsync.hub.operations.description import describe
    from crdtsync.hub.operations.views import VIEWS

    rows = VIEWS[name](store, **given(filters))
    if filters.get("system") not in (None, "store", *describe(store).systems):
        say(f"The hub has no system {filters['system']!r} now.")
    print_rows(output, rows, COLUMNS[name], empty, limit)


@click.command("events")
@filter_option("system")
@filter_option("status", choices=EVENT_STATUSES)
@filter_option("record", "Only events about this record: ENTITY:KEY, or KEY.")
@filter_option("correlation", "Only events with this correlation id.")
@since_option
@limit_option
@with_hub
@list_output_option
def events(store: State, output: str, limit: int | None, **filters: Any) -> None:
    """List the events that the hub has received, newest first.

    JSON and CSV include each event's id, checksum and payload. Records that a backfill reads are not listed.
    """
    print_view(store, output, "source_events", limit, filters, "There are no such events.")


@click.command("view")
@click.argument("name", type=click.Choice(tuple(COLUMNS)), metavar="VIEW")
@filter_option("system")
@filter_option("flow")
@filter_option("entity")
@filter_option("key")
@filter_option("status")
@since_option
@limit_option
@with_hub
@list_output_option
def view(store: State, output: str, name: str, limit: int | None, **filters: Any) -> None:
    """List the hub's events, sync states, conflicts, dead letters or metrics, as a table, JSON or CSV.

    VIEW is source_events, sync_state, conflict_log, dead_letters or sync_metrics. A table shows only the main columns.
    JSON and CSV have all of them.
    """
    from crdtsync.hub.operations.views import VIEWS

    taken = [option for option in filters if option in inspect.signature(VIEWS[name]).parameters]
    if refused := [option for option in given(filters) if option not in taken]:
        raise click.UsageError(f"{name} has no --{refused[0]}. Its filters are --{', --'.join(sorted(taken))}.")
    print_view(store, output, name, limit, filters, "There are no such rows.")


@click.command("report")
@click.option(
    "--day", type=click.DateTime(["%Y-%m-%d"]), metavar="DATE", help="The day to summarise, in UTC.  [default: today]"
)
@click.option(
    "--days", type=Integer(1, 3660), default=7, metavar="N", help="How many days the trend covers.  [default: 7]"
)
@with_hub
@list_output_option
def report(store: State, output: str, day: datetime | None, days: int) -> None:
    """Summarise one day's activity for each flow, and show the trend over the days before it.

    The CSV output contains only the trend.
    """
    from crdtsync.hub.operations.report import report as report_of

    found = report_of(store, day.date() if day else None, days)
    if output == "csv":
        print_rows(output, found["trend"], (), "")
    else:
        Printer(output).one(found, _report_lines(found))


def _report_lines(found: Row) -> Iterator[str]:
    counts = [
        plural(found[name], noun) for name, noun in (("read", "event"), ("written", "write"), ("errors", "error"))
    ]
    yield f"{found['day']} (UTC): {', '.join(counts)}, {plural(found['conflicts'], 'conflict')}."
    waiting = f"{plural(found['open_conflicts'], 'open conflict')}, {plural(found['dead_letters'], 'dead letter')}"
    yield f"Waiting now: {waiting}."
    for rows, columns in (
        (found["flows"], COLUMNS["sync_metrics"][1:]),
        (found["conflicts_by_kind"], ("entity", "kind", "count")),
        (
            [_trend_row(row) for row in found["trend"]],
            ("day", "read", "written", "change", "errors", "success", "conflicts", "p95_ms"),
        ),
    ):
        if rows:
            yield ""
            yield from lines_of(rows, columns)


def _trend_row(row: Row) -> Row:
    rate, change = row["success_rate"], row["change"]
    success = None if rate is None else f"{min(rate, 0.9999) if row['errors'] else rate:.2%}"
    return row | {"success": success, "change": None if change is None else f"{change:+.0%}"}
