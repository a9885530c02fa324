"""`crdtsync hub status`, `backfill`, `pause` and `resume`."""

from __future__ import annotations

import functools
import math
import sys
import time
from collections import Counter
from collections.abc import Iterator
from datetime import datetime
from typing import TYPE_CHECKING, Any

import click

from crdtsync.cli.commands.hub.common import Row, lines_of, plural, progress_bar, user, with_whole_hub
from crdtsync.cli.options import Duration, Function, output_option
from crdtsync.cli.output import Printer, say
from crdtsync.cli.units import duration, size
from crdtsync.daemon.escape import safe
from crdtsync.errors import Unreachable

if TYPE_CHECKING:
    from crdtsync.hub.store.state import State

POLL_SECONDS = 1.0
START_SECONDS = 10.0  # for which a wrong `--node` may be the directory of a node that is starting
SHORT_VIEW_ABOVE = 10  # flows, with each direction counted
COLUMNS_SHOWN = 10  # those with the most concurrent edits
FLOW_COLUMNS = ("flow", "direction", "state", "lag", "freshness", "backfill", "dead_letters")
HEALTH_COLUMNS = ("flow", "direction", "verification", "last_verified", "agreed", "source_backlog")
WAIT_COLUMNS = ("flow", "direction", "waiting_for", "age", "reason")
COPY_COLUMNS = ("first_copy", "rows", "per_second", "time_left")
SCHEDULE_COLUMNS = ("flow", "direction", "schedule", "last_run", "result", "next_run")
VERIFICATION_STATES = {"decision": "waits for a decision", "gap": "unverified gap"}

name_argument = click.argument("name", metavar="FLOW|SYSTEM")


class _NotYet(Exception):
    """The status is not what `--wait` waits for."""


def _repeated_while_waiting(attempt: Function) -> Function:
    """Each attempt connects anew, since the node may still be starting, and may not even have its directory."""

    @functools.wraps(attempt)
    def command(wait: float | None, **given: Any) -> Any:
        from crdtsync.hub.operations.errors import NotFound

        began, shown = time.monotonic(), ""
        while time.monotonic() < began + (wait or 0):
            try:
                return attempt(**given, waits=True, may_repeat=True)
            except (_NotYet, NotFound, Unreachable, ConnectionError, click.UsageError) as error:
                if isinstance(error, click.UsageError) and time.monotonic() > began + START_SECONDS:
                    raise
                if shown != str(error):
                    say(f"Waiting. {safe(shown := str(error))}")
            time.sleep(POLL_SECONDS)
        return attempt(**given, waits=wait is not None, may_repeat=False)

    return command


@click.command("status")
@click.option("--strict", is_flag=True, help="Exit with 1 also if the hub is degraded, or a copy is not ready.")
@click.option(
    "--wait", type=Duration(min=0), is_flag=False, flag_value="24h", metavar="[SECONDS]",
    help="Wait until all copies are ready, and exit with 1 if they are not by then.  [without a value: 24h]",
)  # fmt: skip
@click.option("--all", "show_all", is_flag=True, help="List every flow, also on a terminal.")
@_repeated_while_waiting
@functools.partial(with_whole_hub, only_reads=True)
@output_option
def status(store: State, output: str, strict: bool, show_all: bool, waits: bool, may_repeat: bool) -> int:
    """Show nodes, systems and flows, and what needs attention.

    On a terminal, a hub with many flows shows its systems, and only the flows that need attention or are being copied.

    The hub is degraded while it has a warning: data moves, but something may be wrong or late, or needs a person.
    The exit code is 1 if no hub is running, a system has no node, or a flow is failing.
    """
    from crdtsync.hub.operations.status import status as status_of

    found = status_of(store)
    passes = found["ready" if strict or waits else "healthy"] and not (strict and found["warnings"])
    if may_repeat and not passes:
        raise _NotYet([*found["problems"], *found["warnings"], _unready(found)][0])
    is_short = not show_all and sys.stdout.isatty() and len(found["flows"]) > SHORT_VIEW_ABOVE
    Printer(output).one(found, _short_lines(found) if is_short else _status_lines(found))
    return 0 if passes else 1


def _unready(found: Row) -> str:
    counts = Counter(row["system"] for row in found["flows"] if not row["ready"])
    flows = ", ".join(f"{plural(count, 'flow')} to {name}" for name, count in counts.items())
    return f"Not ready yet: {flows}."


def _status_lines(found: Row) -> Iterator[str]:
    nodes = [row | {"node": row["name"], "merges": "yes" if row["merges"] else "no"} for row in found["nodes"]]
    yield from lines_of(nodes, ("node", "state", "merges", "started", "webhooks"))
    yield ""
    yield from lines_of(
        [row | {"system": row["name"]} for row in found["systems"]], ("system", "type", "node", "inbox")
    )
    yield ""
    if "partitions" in found:
        yield from lines_of(found["partitions"], ("partition", "state", "node", "dead_letters", "open_conflicts"))
        yield ""
    yield from lines_of(map(_flow_row, found["flows"]), FLOW_COLUMNS)
    yield ""
    yield from lines_of(map(_health_row, found["flows"]), HEALTH_COLUMNS)
    yield ""
    if scheduled := [row for row in found["flows"] if row["schedule"]]:
        yield from lines_of(map(_schedule_row, scheduled), SCHEDULE_COLUMNS)
        yield ""
    yield from _closing_lines(found)


def _short_lines(found: Row) -> Iterator[str]:
    """For a person at a terminal. Scripts parse `_status_lines`."""
    systems = (_system_row(system, found["flows"]) for system in found["systems"])
    yield from lines_of(systems, ("system", "type", "node", "flows", "inbox", "outbound_lag"))
    yield ""
    if notable := [row for row in found["flows"] if _is_notable(row)]:
        yield from lines_of(map(_flow_row, notable), FLOW_COLUMNS)
        yield ""
    yield from _closing_lines(found)
    yield "Add --all to see every flow, with its verification and schedule."


def _system_row(system: Row, flows: list[Row]) -> Row:
    own = [row for row in flows if row["system"] == system["name"]]
    lags = [row["lag"] for row in own if row["direction"] == "out" and row["lag"] is not None]
    count = len({row["name"] for row in own})
    return system | {"system": system["name"], "flows": count, "outbound_lag": max(lags, default=None)}


def _is_notable(flow: Row) -> bool:
    is_copying = flow["backfill"] and flow["backfill"]["state"] != "done"
    return bool(flow["state"] != "running" or flow["degraded"] or flow["dead_letters"] or flow["dry_run"] or is_copying)


def _closing_lines(found: Row) -> Iterator[str]:
    """The sagas, what flows wait for, the first copy's progress, what is wrong, and the verdict."""
    if sagas := [{"saga": row["name"], "entity": row["entity"], **row["states"]} for row in found["sagas"]]:
        yield from lines_of(sagas, tuple(sagas[0]))
        yield ""
    derived = [row | {"direction": "in"} for row in (*found["derived"], *found["sagas"])]
    if waiting := [row for row in (*derived, *found["flows"]) if row["waiting_for"]]:
        yield from lines_of(map(_wait_row, waiting), WAIT_COLUMNS)
        yield ""
    if found["first_copy"]:
        yield from lines_of(map(_copy_row, found["first_copy"]), COPY_COLUMNS)
        yield ""
    yield from (f"Problem: {safe(text)}" for text in found["problems"])
    yield from (f"Warning: {safe(text)}" for text in found["warnings"])
    yield from (f"Note: {safe(text)}" for text in found["notes"])
    yield from (f"Note: {safe(each['text'])}" for each in found["leftovers"] if not each["needs_removal"])
    if columns := [f"{row['entity']}.{row['field']} {row['count']:,}" for row in found["concurrent_edits"]]:
        yield safe(f"Concurrent edits: {', '.join(columns[:COLUMNS_SHOWN])}.")
    counts = f"{plural(found['open_conflicts'], 'open conflict')}, {plural(found['dead_letters'], 'dead letter')}"
    verdict = found["state"] if found["healthy"] else "not healthy"
    if found["healthy"] and not found["ready"]:
        yield safe(_unready(found))
        verdict = "still copying" if verdict == "healthy" else verdict
    yield f"The hub is {verdict}: {counts}."


def _schedule_row(row: Row) -> Row:
    from crdtsync.hub.kit.cron import zone_named

    schedule = row["schedule"]

    def local(instant: str | None) -> str | None:
        zone = zone_named(schedule["time_zone"])
        return instant and datetime.fromisoformat(instant).astimezone(zone).strftime("%Y-%m-%d %H:%M %Z")

    result = schedule["state"]
    if schedule["last_finished"]:
        took = datetime.fromisoformat(schedule["last_finished"]) - datetime.fromisoformat(schedule["last_run"])
        result = f"done in {duration(max(took.total_seconds(), 0))}" + ", after a failure" * bool(schedule["error"])
    return {
        "flow": row["name"], "direction": row["direction"], "schedule": schedule["expression"], "result": result,
        "last_run": local(schedule["last_run"]), "next_run": local(schedule["next_run"]),
    }  # fmt: skip


def _wait_row(row: Row) -> Row:
    wait = row["waiting_for"]
    return {
        "flow": row["name"], "direction": row["direction"], "waiting_for": wait["condition"],
        "age": duration(wait["age"]), "reason": wait["reason"],
    }  # fmt: skip


def _copy_row(stage: Row) -> Row:
    return {
        "first_copy": ("reading " if stage["direction"] == "in" else "writing ") + stage["system"],
        "rows": f"{stage['done']:,}" + ("" if stage["total"] is None else f" of about {stage['total']:,}"),
        "per_second": f"{stage['per_second']:,.0f}",
        "time_left": None if stage["seconds_left"] is None else duration(stage["seconds_left"]),
    }


def _health_row(row: Row) -> Row:
    verification, backlog = row["verification"], row["source_backlog"]
    cells = {"flow": row["name"], "direction": row["direction"], "verification": "not possible"}
    if verification is not None:
        cells["verification"] = VERIFICATION_STATES.get(verification["state"], verification["state"])
        cells["last_verified"] = "never" if verification["age"] is None else f"{duration(verification['age'])} ago"
        if verification["agreed"] is not None:  # rounded down, so that 100% means every record
            share = math.floor(verification["agreed"] * 10_000) / 100
            cells["agreed"] = f"{share:g}% of {verification['records']:,}"
    if backlog is not None:
        amount = size(backlog["size"]) if backlog["unit"] == "bytes" else f"{backlog['size']:,} {backlog['unit']}"
        behind = f", {duration(backlog['seconds'])}" if backlog["size"] and backlog["seconds"] else ""
        cells["source_backlog"] = amount + behind
    return cells


def _flow_row(row: Row) -> Row:
    state = "breaker open" if row["state"] == "open" else row["state"]
    if state == "running" and row["degraded"]:
        state = "degraded"
    progress, backfill = row["backfill"], None
    if progress and progress["state"] == "done":
        backfill = f"done ({progress['done']:,})"
    elif progress:
        backfill = f"{progress['done']:,} of " + ("?" if progress["total"] is None else f"{progress['total']:,}")
    return row | {
        "flow": row["name"], "state": state + " (dry run)" * row["dry_run"], "backfill": backfill,
        "freshness": None if row["freshness"] is None else duration(row["freshness"]),
    }  # fmt: skip


@click.command("backfill")
@name_argument
@click.option("--direction", type=click.Choice(("in", "out")), help="Only read, or only deliver.  [default: both]")
@click.option("--detach", is_flag=True, help="Return at once. `crdtsync hub status` shows the progress.")
@with_whole_hub
def backfill(store: State, output: str, name: str, direction: str | None, detach: bool) -> None:
    """Read all records of a flow again, or deliver them all again.

    The hub does the work, beside streaming, and resumes it after a restart.  ^C only stops following it.
    """
    from crdtsync.hub.operations import actions

    for started in actions.backfill(store, name, direction or ""):
        if detach:
            say(f"Queued a backfill of {started['flow']} ({started['direction']}).")
        else:
            _follow(store, **started)


def _follow(store: State, flow: str, direction: str, replaces: str | None, partition: int | None = None) -> None:
    from crdtsync.hub.operations.partitions import partition_state
    from crdtsync.hub.operations.status import backfill_progress

    store = store if partition is None else partition_state(store, partition)
    label = f"{flow} ({direction})" if partition is None else f"{flow} ({direction}, partition {partition})"
    seen, began, reported = None, time.monotonic(), ""
    moved_at = began
    with progress_bar() as show:
        while True:
            progress = backfill_progress(store, flow, direction)
            if progress and progress["id"] != replaces:
                show(label, progress["done"], progress["total"])
                if progress["state"] == "done":
                    break
            if progress != seen:
                seen, moved_at = progress, time.monotonic()
            elif time.monotonic() > moved_at + 2:
                moved_at, obstacle = time.monotonic(), _obstacle(store, flow, direction)
                if obstacle not in ("", reported):
                    say(f"Waiting for {flow}: {obstacle}")
                reported = obstacle
            time.sleep(0.1)
    say(f"{label}: backfilled {plural(progress['done'], 'record')} in {time.monotonic() - began:.1f} s.")


def _obstacle(store: State, flow: str, direction: str) -> str:
    from crdtsync.hub.operations.status import status as status_of

    for row in status_of(store)["flows"]:
        if (row["name"], row["direction"]) == (flow, direction):
            return "" if row["state"] == "running" else f"{_flow_row(row)['state']}. {row['error']}".strip()
    raise click.ClickException(f"The hub no longer has the flow {flow}.")


@click.command("pause")
@name_argument
@with_whole_hub
def pause(store: State, output: str, name: str) -> None:
    """Pause a flow, or all flows of a system.

    Outbound changes wait in the store. Webhooks wait in the inbox until it is full, and other events in their source
    for as long as it keeps them. The pause outlasts restarts. Pausing one inbound flow stops reading for all flows of
    its system.
    """
    from crdtsync.hub.operations import actions

    say(f"Paused {', '.join(actions.pause(store, name, by=user()))}.")


@click.command("resume")
@name_argument
@with_whole_hub
def resume(store: State, output: str, name: str) -> None:
    """Resume a paused flow, or all flows of a system."""
    from crdtsync.hub.operations import actions

    resumed = actions.resume(store, name)
    say(f"Resumed {', '.join(resumed)}." if resumed else f"{name} was not paused.")
