"""Adds to the flows in the status what each waits for, and its phase; see `runtime/lifecycle`."""

from __future__ import annotations

from collections.abc import Iterator, Set

from crdtsync.hub.operations.description import Description, FlowInfo
from crdtsync.hub.operations.reading import Row, instant
from crdtsync.hub.runtime.lifecycle.copies import COPIED
from crdtsync.hub.runtime.lifecycle.phases import Facts, phase_of
from crdtsync.hub.runtime.lifecycle.waits import Waiting
from crdtsync.hub.safety.identity.restores import OUTDATED
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.state import State

READERS = ("stream", "poll", "scan", "inbox")  # the kinds of task that an inbound flow can have


def describe_wait(waiting: Waiting, now: float, copied_at: float) -> Row:
    """Return a flow's `waiting_for`.  `copied_at` is when any copy of the hub last made progress."""
    return {
        "condition": waiting.reason.condition.name,
        "subject": waiting.reason.subject,
        "reason": waiting.reason.sentence,
        "since": instant(waiting.since),
        "age": round(max(now - waiting.since, 0), 3),
        "overdue": waiting.is_overdue(now, copied_at),
    }


class LifeCycles:
    """Serves one reading of the status."""

    def __init__(self, store: State, hub: Description, tasks: dict[str, dict[str, Row]], asked: Set[str]) -> None:
        """`tasks` has for each system the tasks of the node that runs it.  `asked` are the flows with a question."""
        self._store, self._hub, self._tasks, self._asked = store, hub, tasks, asked
        self._now = store.clock.time()
        self._copied_at = max((task["succeeded"] for task in self._copying_tasks()), default=0.0)

    def add_to(self, row: Row, flow: FlowInfo) -> None:
        """Give a flow's row its `waiting_for` and `phase`, and degrade it if it has waited for too long."""
        waiting = None if row["state"] == "paused" else self._wait_of(flow, row["direction"])
        row["waiting_for"] = None if waiting is None else describe_wait(waiting, self._now, self._copied_at)
        row["phase"] = phase_of(self._facts(row, flow), waiting.reason.condition.phase if waiting else None).value
        if waiting is not None and row["waiting_for"]["overdue"]:
            row["degraded"].append(f"It has waited since {row['waiting_for']['since']}. {waiting.reason.sentence}")

    def _copying_tasks(self) -> Iterator[Row]:
        """Those that scan, and those of the flows that are before the end of their first copy."""
        for system, tasks in self._tasks.items():
            if scan := tasks.get(f"scan/{system}"):
                yield scan
        for flow in self._hub.flows:
            task = self._tasks[flow.system].get(queues.outbox(flow.name))
            if task and self._lacks_first_copy(flow):
                yield task

    def _lacks_first_copy(self, flow: FlowInfo) -> bool:
        """Release 0.2 stores nothing about first copies."""
        copied_as: str = self._store.rows.get(COPIED + flow.name, flow.fingerprint)
        return copied_as != flow.fingerprint

    def _wait_of(self, flow: FlowInfo, direction: str) -> Waiting | None:
        """The oldest among the flow's tasks."""
        tasks = self._tasks[flow.system]
        names = [queues.outbox(flow.name)] if direction == "out" else [f"{kind}/{flow.system}" for kind in READERS]
        waits = (Waiting.of_task(tasks[name]) for name in names if name in tasks)
        return min(filter(None, waits), key=lambda each: each.since, default=None)

    def _facts(self, row: Row, flow: FlowInfo) -> Facts:
        verification = row["verification"]["state"] if row["verification"] else ""
        is_copying = row["backfill"] is not None and row["backfill"]["state"] == "running"
        if row["direction"] == "in":
            is_scanned = flow.backfill and f"scan/{flow.system}" in self._tasks[flow.system]
            has_begun = row["backfill"] is not None or not is_scanned
            has_backlog = row["lag"] or (row["source_backlog"] or {}).get("size")
        else:
            lacks_copy = self._lacks_first_copy(flow)
            has_begun = not (lacks_copy and row["state"] == "waiting")
            has_backlog, is_copying = row["lag"], is_copying or lacks_copy
        return Facts(
            has_question=flow.name in self._asked or verification == "decision",
            has_gap=verification == "gap" or self._store.rows.get(OUTDATED + flow.name) is not None,
            has_begun=has_begun,
            is_copying=is_copying,
            seconds_behind=(row["freshness"] or 0) if has_backlog else 0,
        )
