"""What the status says about the flows that have a `schedule`."""

from __future__ import annotations

from collections.abc import Iterable

from crdtsync.hub.operations.description import FlowInfo
from crdtsync.hub.operations.health import FAILING
from crdtsync.hub.operations.reading import Row, instant
from crdtsync.hub.store.logs import runs
from crdtsync.hub.store.state import State

STATES = ("failed", "running", "due", "done")  # of a run; the worst partition counts
LATE_SECONDS = 90  # after which a run that has not begun is reported


def add_schedule(store: State, row: Row, flow: FlowInfo) -> None:
    """Give a flow's row its `schedule`, which is None without one.  What waits for the next run is not stale.

    Its `state` is `done`, `due`, `running`, or `failed` from a failed attempt until the run is complete.  `error` stays
    until the next run begins.  `next_run` is None during a run.
    """
    row["schedule"] = None
    if not flow.schedule:
        return
    now = store.clock.time()
    run = runs.load(store, flow.name, row["direction"], flow.fingerprint) or runs.Run(flow.fingerprint, now)
    is_open, error = run.began is not None and run.finished is None, run.error
    if is_open:
        error = row["error"] if row["state"] in FAILING else error
        state, waited = "failed" if error else "running", now - (run.began or now)
    else:
        state, waited = "due" if now >= run.due else "done", max(now - run.due, 0)
    row["schedule"] = {
        "expression": flow.schedule, "time_zone": flow.time_zone, "state": state, "error": error,
        "last_run": instant(run.began), "last_finished": instant(run.finished),
        "next_run": None if is_open else instant(run.due), "late": round(waited if state == "due" else 0, 3),
    }  # fmt: skip
    # Webhooks that wait in the inbox do not wait for a run.
    if row["freshness"] is not None and not (row["direction"] == "in" and row["lag"]):
        row["freshness"] = round(min(row["freshness"], max(waited, 0)), 3)


def degradations(row: Row) -> list[str]:
    """A flow that is failing just now is a problem already."""
    schedule = row["schedule"]
    if schedule and schedule["state"] == "failed" and row["state"] not in FAILING:
        return [f"Its run of {schedule['last_run']} has failed, and is not complete yet. {schedule['error']}"]
    if schedule and schedule["late"] > LATE_SECONDS:
        return [f"Its run of {schedule['next_run']} has not begun."]
    return []


def worst(schedules: Iterable[Row]) -> Row:
    """Return the schedule in the worst state among those of one flow's partitions."""
    return min(schedules, key=lambda schedule: STATES.index(schedule["state"]))
