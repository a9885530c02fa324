"""Adds up what the partitions of a hub report, so that each flow has one row."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.operations import contention, schedules
from crdtsync.hub.operations.health import STATES
from crdtsync.hub.operations.reading import Row
from crdtsync.hub.tasks.lifecycle import alerts, phases

VERIFICATION_STATES = ("decision", "failed", "gap", "drift", "pending", "off", "verified")  # the worst first
ADVISED_COMMAND = re.compile(r"crdtsync hub (conflicts|reconcile) [^`]*")  # those that cover one partition


def status(main: Row, partitions: Sequence[Row | str]) -> Row:
    """The main hub's status with that of each partition, or with the reason why it is not known."""
    total: Row = main | {"partitions": [], "alerts": [*main["alerts"]]}
    partitions = [_advising_for(number, each) for number, each in enumerate(partitions)]
    known = [each for each in partitions if isinstance(each, dict)]
    for number, each in enumerate(partitions):
        total["partitions"].append(_partition(number, each))
        if isinstance(each, str):
            total["alerts"].append(alerts.NOT_RUN.alert(f"Partition {number} cannot be reached. {each}").as_row())
            continue
        total["alerts"] += [row | {"text": f"Partition {number}: {row['text']}"} for row in each["alerts"]]
    for count in ("open_conflicts", "overdue_conflicts", "dead_letters"):
        total[count] += sum(each[count] for each in known)
    conflicts, letters, flows = Counter[str](main["conflicts_by_entity"]), Counter[str](), defaultdict(list)
    for each in known:
        conflicts.update(each["conflicts_by_entity"])
        letters.update({row["name"]: row["dead_letters"] for row in each["systems"]})
        for row in each["flows"]:
            flows[row["name"], row["direction"]].append(row)
    return total | {
        "conflicts_by_entity": dict(conflicts),
        "concurrent_edits": contention.added_up([main, *known]),
        "systems": [row | {"dead_letters": row["dead_letters"] + letters[row["name"]]} for row in main["systems"]],
        "flows": [*main["flows"], *map(_flow, flows.values())],
        "old_data": [row for each in (main, *known) for row in each.get("old_data", ())],
        "first_copy": _first_copy([stage for each in (main, *known) for stage in each["first_copy"]]),
    }


def _advising_for(partition: int, value: Any) -> Any:
    """A part of a partition's status, with `--partition` in the commands that it advises."""
    if isinstance(value, dict):
        return {name: _advising_for(partition, each) for name, each in value.items()}
    if isinstance(value, list):
        return [_advising_for(partition, each) for each in value]
    return ADVISED_COMMAND.sub(rf"\g<0> --partition {partition}", value) if isinstance(value, str) else value


def _partition(number: int, found: Row | str) -> Row:
    if isinstance(found, str):
        return {"partition": number, "state": "unreachable", "node": "", "dead_letters": None, "open_conflicts": None}
    node = next((each["name"] for each in found["nodes"] if each["merges"]), "")
    counts = {name: found[name] for name in ("dead_letters", "open_conflicts")}
    return {"partition": number, "state": found["state"], "node": node, **counts}


def _over(rows: Sequence[Row], name: str, combine: Callable[[Iterable[Any]], Any]) -> Any:
    """None if a partition does not know."""
    values = [row[name] for row in rows]
    return None if None in values else combine(values)


def _flow(rows: list[Row]) -> Row:
    worst = min(rows, key=lambda row: STATES.index(row["state"]))
    waits = [row["waiting_for"] for row in rows]
    return worst | {
        "phase": phases.earliest([row["phase"] for row in rows]),
        "waiting_for": max(filter(None, waits), key=lambda each: each["age"], default=None),
        "ready": all(row["ready"] for row in rows),
        "lag": _over(rows, "lag", sum),
        "freshness": _over(rows, "freshness", max),
        "dead_letters": _over(rows, "dead_letters", sum),
        "backfill": _over(rows, "backfill", lambda some: _backfill(list(some))),
        "verification": _over(rows, "verification", lambda some: verification(list(some))),
        "schedule": _over(rows, "schedule", schedules.worst),
        "degraded": list(dict.fromkeys(reason for row in rows for reason in row["degraded"])),
    }


def _first_copy(stages: list[Row]) -> list[Row]:
    by_system = grouped(stages, lambda stage: f"{stage['direction']}/{stage['system']}")
    combined: dict[str, Any] = {"done": sum, "total": sum, "per_second": sum, "seconds_left": max}
    return [
        rows[0] | {name: _over(rows, name, combine) for name, combine in combined.items()}
        for _, rows in sorted(by_system.items())
    ]


def _backfill(rows: list[Row]) -> Row:
    slowest = next((row for row in rows if row["state"] == "running"), rows[0])
    return slowest | {"done": _over(rows, "done", sum), "total": _over(rows, "total", sum)}


def verification(rows: list[Row]) -> Row:
    """Add up one flow's verification over its partitions; see `health.verification_of`."""
    worst = min(rows, key=lambda row: VERIFICATION_STATES.index(row["state"]))
    total = worst | {name: _over(rows, name, sum) for name in ("records", "drift", "foreign", "repaired")}
    total |= {"last": _over(rows, "last", min), "age": _over(rows, "age", max), "agreed": _over(rows, "agreed", min)}
    if total["records"]:
        total["agreed"] = sum(row["agreed"] * row["records"] for row in rows) / total["records"]
    return total
