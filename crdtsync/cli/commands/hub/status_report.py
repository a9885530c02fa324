"""The text of `crdtsync hub status`."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import datetime
from itertools import zip_longest

from crdtsync.cli.commands.hub.common import Row, lines_of, plural
from crdtsync.cli.units import duration, size
from crdtsync.daemon.escape import safe
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.sentences import listed

ROWS_SHOWN = 5  # of each list of flows, without --all
BRANCHES_SHOWN = 10  # without --all
NAMES_SHOWN = 3  # of the flows and tasks that fail with one error
SEE_ALL = "Add --all to see every flow."
SYSTEM_COLUMNS = ("system", "type", "node", "state", "flows", "copy", "inbox", "backlog")
SITE_COLUMNS = ("site", "state", "systems", "last_contact", "backlog", "release")
COLUMNS_SHOWN = 10  # those with the most concurrent edits
FLOW_COLUMNS = ("flow", "direction", "state", "lag", "freshness", "backfill", "dead_letters")
HEALTH_COLUMNS = ("flow", "direction", "verification", "last_verified", "agreed", "source_backlog")
WAIT_COLUMNS = ("flow", "direction", "waiting_for", "age", "reason")
COPY_COLUMNS = ("first_copy", "rows", "per_second", "time_left")
SCHEDULE_COLUMNS = ("flow", "direction", "schedule", "last_run", "result", "next_run")
VERIFICATION_STATES = {"decision": "waits for a decision", "gap": "unverified gap"}


def unready(found: Row) -> str:
    counts = Counter(row["system"] for row in found["flows"] if not row["ready"])
    flows = [f"{plural(count, 'flow')} to {name}" for name, count in counts.items()]
    more = f", and those to {plural(len(flows) - ROWS_SHOWN, 'more system')}" if len(flows) > ROWS_SHOWN else ""
    return f"Not ready yet: {', '.join(flows[:ROWS_SHOWN])}{more}."


def full_lines(found: Row) -> Iterator[str]:
    """Yield all tables.  Scripts parse them, so they keep their columns and their order."""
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
    yield from lines_of(map(flow_row, found["flows"]), FLOW_COLUMNS)
    yield ""
    yield from lines_of(map(_health_row, found["flows"]), HEALTH_COLUMNS)
    yield ""
    if scheduled := [row for row in found["flows"] if row["schedule"]]:
        yield from lines_of(map(_schedule_row, scheduled), SCHEDULE_COLUMNS)
        yield ""
    if found["sites"]:
        yield from lines_of(map(_site_row, found["sites"]), SITE_COLUMNS)
        yield ""
    yield from _closing_lines(found)


def short_lines(found: Row) -> Iterator[str]:
    """Yield a line for each system, and then only what needs attention."""
    flows = grouped(found["flows"], lambda row: row["system"])
    sites = {system: site for site in found["sites"] for system in site["systems"]}
    rows = [_system_row(each, flows.get(each["name"], []), sites.get(each["name"])) for each in found["systems"]]
    rows += [_site_row(site) | {"node": site["name"]} for site in found["sites"] if not site["systems"]]
    rows, more = _most_urgent(rows, found)
    yield from lines_of(rows, SYSTEM_COLUMNS + (("last_contact", "release") if found["sites"] else ()))
    if states := Counter(str(row["state"]) for row in more).most_common():
        counts = ", ".join(f"{count:,} {state}" for state, count in states)
        yield f"And {len(more):,} more at other sites: {counts}. Add --all to see them."
    yield ""
    run = {system["name"] for system in found["systems"] if system["node"]}  # the line of any other says it all
    if notable := [row for row in found["flows"] if row["system"] in run and _needs_attention(row)]:
        yield from _table([flow_row(row) for row in sorted(notable, key=_rank)], FLOW_COLUMNS, ROWS_SHOWN)
    yield from _closing_lines(found, ROWS_SHOWN)


def _most_urgent(rows: list[Row], found: Row) -> tuple[list[Row], list[Row]]:
    """Return the systems to show, and the others.  Of many branches, those that need attention come first."""
    office = [row for row in rows if "site" not in row or row["node"] == rows[0]["node"]]
    if len(rows) - len(office) <= BRANCHES_SHOWN:
        return rows, []
    alerted = {level: {e["system"] for e in found["alerts"] if e["level"] == level} for level in ("problem", "warning")}

    def calmness(row: Row) -> tuple[object, ...]:
        has_alerts = [row.get("system") in systems for systems in alerted.values()]
        is_troubled = row["state"] not in ("running", "invited") or bool(row.get("dead_letters"))
        return *(not each for each in (*has_alerts, is_troubled)), -(row["contact_age"] or 0), -(row["backlog"] or 0)

    branches = sorted((row for row in rows if row not in office), key=calmness)
    return office + branches[:BRANCHES_SHOWN], branches[BRANCHES_SHOWN:]


def _table(rows: list[Row], columns: Sequence[str], limit: int | None) -> Iterator[str]:
    yield from lines_of(rows[:limit], columns)
    if limit is not None and len(rows) > limit:
        yield f"And {len(rows) - limit:,} more. {SEE_ALL}"
    yield ""


def _system_row(system: Row, flows: list[Row], site: Row | None) -> Row:
    lags = [row["lag"] for row in flows if row["direction"] == "out" and row["lag"] is not None]
    is_copying = any(row["phase"] in ("preparing", "copying") for row in flows)
    row = system | {
        "system": system["name"],
        "state": _state(min(flows, key=_rank)) if flows else None,
        "flows": len({row["name"] for row in flows}),
        "copy": "unfinished" if is_copying else "done" if all(row["ready"] for row in flows) else None,
        "backlog": sum(lags) if lags else None,
    }
    if site is None:
        return row
    state = row["state"] if site["state"] == "running" else site["state"]
    return _site_row(site) | row | {"node": site["name"], "state": state}


def _site_row(site: Row) -> Row:
    age = site["contact_age"]
    contact = "never" if age is None else "now" if site["state"] == "running" else f"{duration(age)} ago"
    return site | {"site": site["name"], "systems": ", ".join(site["systems"]), "last_contact": contact}


def _rank(flow: Row) -> tuple[int, bool]:
    """Return a key that sorts the worst flow first."""
    from crdtsync.hub.operations.health import STATES

    return STATES.index(flow["state"]) if flow["state"] in STATES else STATES.index("waiting"), not flow["degraded"]


def _needs_attention(flow: Row) -> bool:
    is_copying = flow["backfill"] and flow["backfill"]["state"] != "done"
    is_stuck = flow["state"] not in ("running", "waiting")  # waits have a table of their own
    return bool(is_stuck or flow["degraded"] or flow["dead_letters"] or flow["dry_run"] or is_copying)


def _kind_of(alert: Row) -> str:
    return f"{alert['condition']}/{'flow' if alert.get('flow') else ''}"


def _alert_lines(alerts: list[Row], limit: int | None) -> Iterator[str]:
    """`limit` applies to the alerts with one condition, if they are about flows or about more systems than that."""
    alerts = _one_for_each_error(alerts)
    for level in ("problem", "warning"):
        own = (alert for alert in alerts if alert["level"] == level)
        for alike in grouped(own, _kind_of).values():
            in_turn = _systems_in_turn(alike) if limit else alike
            is_widespread = limit is not None and len({alert["system"] for alert in alike}) > limit
            shown = in_turn[:limit] if alike[0].get("flow") or is_widespread else alike
            yield from (f"{level.title()}: {safe(alert['text'])}" for alert in shown)
            if more := in_turn[len(shown) :]:
                systems = {alert["system"] for alert in more}
                whose = more[0]["system"] if len(systems) == 1 else plural(len(systems), "system")
                yield safe(f"{level.title()}: {len(more):,} more of this kind for {whose}. {SEE_ALL}")


def _one_for_each_error(rows: list[Row]) -> list[Row]:
    """An outage fails all flows and tasks of its system.  Return the alerts with one for those, and its next step."""
    from crdtsync.hub.tasks.lifecycle.alerts import FAILING, SEE_STATUS, Failure

    failing, joined = [row for row in rows if row["condition"] == FAILING.name], list[Row]()
    for (_, error), alike in grouped(failing, lambda row: (row["system"], Failure.of(row["text"]).error)).items():
        names = listed([Failure.of(row["text"]).name for row in alike], NAMES_SHOWN)
        text = f"{names}: {error.removesuffix('.')}. {alike[0]['remedy'].removesuffix(SEE_STATUS).strip()}"
        joined += [alike[0] | {"text": text}] if error else alike
    return [row for row in rows if row["condition"] != FAILING.name] + joined


def _systems_in_turn(alerts: list[Row]) -> list[Row]:
    """Return each system's first alert, then each system's second, and so on."""
    by_system = grouped(alerts, lambda alert: alert["system"]).values()
    return [alert for turn in zip_longest(*by_system) for alert in turn if alert is not None]


def _closing_lines(found: Row, limit: int | None = None) -> Iterator[str]:
    """Yield the sagas, what flows wait for, the first copy's progress, what is wrong, and the verdict."""
    if sagas := [{"saga": row["name"], "entity": row["entity"], **row["states"]} for row in found["sagas"]]:
        yield from lines_of(sagas, tuple(sagas[0]))
        yield ""
    derived = [row | {"direction": "in"} for row in (*found["derived"], *found["sagas"])]
    if waiting := [row for row in (*derived, *found["flows"]) if row["waiting_for"]]:
        yield from _table([_wait_row(row) for row in waiting], WAIT_COLUMNS, limit)
    if found["first_copy"]:
        yield from _table([_copy_row(stage) for stage in found["first_copy"]], COPY_COLUMNS, limit and BRANCHES_SHOWN)
    yield from _alert_lines(found["alerts"], limit)
    yield from (f"Note: {safe(text)}" for text in found["notes"])
    yield from (f"Note: {safe(each['text'])}" for each in found["leftovers"] if not each["needs_removal"])
    if columns := [f"{row['entity']}.{row['field']} {row['count']:,}" for row in found["concurrent_edits"]]:
        yield safe(f"Concurrent edits: {', '.join(columns[:COLUMNS_SHOWN])}.")
    counts = f"{plural(found['open_conflicts'], 'open conflict')}, {plural(found['dead_letters'], 'dead letter')}"
    verdict = "not healthy" if found["problems"] else found["state"]
    if not (found["problems"] or found["ready"]):
        yield safe(unready(found))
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


def _state(flow: Row) -> str:
    if flow["state"] == "running" and flow["degraded"]:
        return "degraded"
    return "breaker open" if flow["state"] == "open" else str(flow["state"])


def flow_row(row: Row) -> Row:
    progress, backfill = row["backfill"], None
    if progress and progress["state"] == "done":
        backfill = f"done ({progress['done']:,})"
    elif progress:
        backfill = f"{progress['done']:,} of " + ("?" if progress["total"] is None else f"{progress['total']:,}")
    return row | {
        "flow": row["name"], "state": _state(row) + " (dry run)" * row["dry_run"], "backfill": backfill,
        "freshness": None if row["freshness"] is None else duration(row["freshness"]),
    }  # fmt: skip
