"""Adds to the status what each flow and derived entity waits for, and each flow's phase; see `tasks/lifecycle`."""

from __future__ import annotations

from collections.abc import Iterator, Set

from crdtsync.hub.config.derived import verified_as
from crdtsync.hub.operations.description import Description, FlowInfo
from crdtsync.hub.operations.health import verified_flow
from crdtsync.hub.operations.reading import Row, instant
from crdtsync.hub.records.claims import Claims
from crdtsync.hub.recovery import reports
from crdtsync.hub.rules.roles import MERGE
from crdtsync.hub.stages.gate.addresses import holds_records
from crdtsync.hub.store.first_copies import BEGUN, COPIED, INCOMPLETE, is_read
from crdtsync.hub.store.inventory import draining
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.lifecycle import alerts
from crdtsync.hub.tasks.lifecycle.alerts import Alert
from crdtsync.hub.tasks.lifecycle.phases import Facts, Phase, phase_of
from crdtsync.hub.tasks.lifecycle.waits import Waiting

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
        """`tasks` has for each role the tasks of the node that holds it.  `asked` are the flows with a question."""
        self._store, self._hub, self._tasks, self._asked = store, hub, tasks, asked
        self._now, self._draining = store.clock.time(), draining.entities(store)
        self._copied_at = max((task["succeeded"] for task in self._copying_tasks()), default=0.0)

    def add_to(self, row: Row, flow: FlowInfo) -> None:
        """Give a flow's row its `waiting_for`, `phase` and `ready`, and degrade it if it has waited for too long."""
        waiting = None if row["state"] == "paused" else self._wait_of(flow, row["direction"])
        row["waiting_for"] = self._described(waiting)
        verification = row["verification"]["state"] if row["verification"] else ""
        of_wait = waiting.reason.condition.phase if waiting else None
        imposed = of_wait, reports.phase_of(self._store, flow.name, verification)
        row["phase"] = phase_of(self._facts(row, flow, verification), imposed).value
        row["ready"] = row["direction"] == "in" or flow.dry_run or flow.is_saga or self._has_copy(row, flow)
        if waiting is not None and row["waiting_for"]["overdue"]:
            row["degraded"].append(self.overdue("It", row["waiting_for"], flow))

    def overdue(self, who: str, wait: Row, waiting: FlowInfo | None = None) -> Alert:
        """Return the alert for a `waiting_for`.  It is about the awaited system or flow, where the cause is."""
        text = f"{who} has waited since {wait['since']}. {wait['reason']}"
        if wait["subject"] in self._hub.systems:
            return alerts.WAITING.alert(text, wait["subject"])
        flow = next((flow for flow in self._hub.flows if flow.name == wait["subject"]), waiting)
        return alerts.WAITING.alert(text, flow.system, flow=flow.name) if flow else alerts.WAITING.alert(text)

    def derived(self) -> list[Row]:
        """Return a row for each derived entity, with what its computation waits for."""
        return [
            {"name": verified_as(entity), "entity": name, "waiting_for": self._described(self._wait_of_query(name))}
            for name, entity in self._hub.entities.items()
            if entity.sql
        ]

    def _described(self, waiting: Waiting | None) -> Row | None:
        return None if waiting is None else describe_wait(waiting, self._now, self._copied_at)

    def _wait_of_query(self, entity: str) -> Waiting | None:
        return Waiting.of_task(self._tasks[MERGE].get(f"derived/{entity}", {}))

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

    def _has_copy(self, row: Row, flow: FlowInfo) -> bool:
        """Return whether an application can use the outbound flow's target.  A later backfill does not change that."""
        is_awaited = self._store.rows.get(COPIED + flow.name) == BEGUN or self._is_new(row, flow)
        is_held = row["state"] == "stopped" or row["phase"] in (Phase.PREPARING, Phase.NEEDS_PERSON)
        return not (is_awaited or is_held or self._awaits_keys(flow))

    def _awaits_keys(self, flow: FlowInfo) -> bool:
        return flow.name in self._tasks[flow.system].get(f"tables/{flow.system}", {}).get(INCOMPLETE, ())

    def _wait_of(self, flow: FlowInfo, direction: str) -> Waiting | None:
        """The oldest among the flow's tasks.  A flow that delivers a derived entity also waits with that."""
        tasks = self._tasks[flow.system]
        names = [queues.outbox(flow.name)] if direction == "out" else [f"{kind}/{flow.system}" for kind in READERS]
        waits = (Waiting.of_task(tasks[name]) for name in names if name in tasks)
        return min(filter(None, waits), key=lambda each: each.since, default=None) or self._wait_of_query(flow.entity)

    def _is_scanned(self, flow: FlowInfo) -> bool:
        has_task = f"scan/{flow.system}" in self._tasks[flow.system]  # release 0.4 does not publish `can_scan`
        return bool(flow.backfill and self._hub.systems[flow.system].get("can_scan", has_task))

    def _is_new(self, row: Row, flow: FlowInfo) -> bool:
        """Return whether no hub has run the outbound flow yet."""
        return row["lag"] is None and self._store.rows.get(COPIED + flow.name) is None

    def _has_begun_to_write(self, row: Row, flow: FlowInfo) -> bool:
        """Call it before the end of the first copy.  If no task says so, what comes before that copy does."""
        if row["state"] not in ("stopped", "paused"):
            return bool(row["state"] != "waiting")
        if flow.two_way:
            reader = verified_flow(self._hub, flow)
            return not self._is_scanned(reader) or is_read(self._store, reader.name, reader.fingerprint)
        survey = Claims(self._store, flow).survey()
        return not holds_records(flow) or (survey is not None and survey.is_done)

    def _facts(self, row: Row, flow: FlowInfo, verification: str) -> Facts:
        is_copying = row["backfill"] is not None and row["backfill"]["state"] == "running"
        if row["direction"] == "in":
            has_begun = row["backfill"] is not None or not self._is_scanned(flow)
            has_backlog = row["lag"] or (row["source_backlog"] or {}).get("size")
        else:
            lacks_copy = self._lacks_first_copy(flow)
            has_begun = self._has_begun_to_write(row, flow) if lacks_copy else not self._is_new(row, flow)
            has_backlog, is_copying = row["lag"], is_copying or lacks_copy or self._awaits_keys(flow)
        return Facts(
            has_question=flow.name in self._asked or verification == "decision",
            has_begun=has_begun,
            is_copying=is_copying,
            seconds_behind=(row["freshness"] or 0) if has_backlog else 0,
            is_being_removed=flow.entity in self._draining,
        )
