"""Finds out when the hub has delivered all that its sources had at some moment.  It needs no hub of its own."""

from __future__ import annotations

import math
import operator
from collections.abc import Collection, Iterator
from typing import NamedTuple

from crdtsync.hub.operations.actions import deliver_again
from crdtsync.hub.operations.description import FlowInfo, describe
from crdtsync.hub.operations.reading import Row
from crdtsync.hub.operations.status import heartbeats, runner_of, status
from crdtsync.hub.store.first_copies import INCOMPLETE, REFUSED_KEYS
from crdtsync.hub.store.logs import queues, runs
from crdtsync.hub.store.logs.heartbeats import ask_for_news
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.lifecycle.phases import Phase

ROUNDS = 2  # the second is for what the first has set off in the targets, such as the effects of their triggers
UNFINISHED = {
    Phase.PREPARING: "It has not begun its first copy.",
    Phase.COPYING: "It is still copying.",
    Phase.RECOVERING: "A gap in its log has not been verified yet.",
}


class Pending(NamedTuple):
    """One direction of a flow that is not through yet."""

    flow: str
    reason: str  # in sentences
    left: tuple[float, ...] = ()  # measures of its remaining work.  It has made progress if any of them has fallen
    seconds: float = 0  # that the flow lets pass between its turns.  Infinite if waiting is of no use

    @property
    def text(self) -> str:
        return f"{self.flow}: {self.reason}"

    def is_ahead_of(self, before: Pending) -> bool:
        return any(map(operator.lt, self.left, before.left))


class Drain:
    """Each round has the sources read up to its start, and then each flow's backlog empty once.

    So it ends although the applications go on writing.
    """

    def __init__(
        self, store: State, entities: Collection[str], tableless: Collection[str] = (), systems: Collection[str] = ()
    ) -> None:
        """`tableless` names the flows whose tables are gone.  Only what their systems have logged is waited for.

        With `systems`, it waits only for the flows of those.
        """
        self._systems = systems
        self._store, self._entities, self._tableless = store, entities, tableless
        self._steps = ["in", "out"] * ROUNDS  # the directions that are left
        self._since: float | None = None  # when the present step began
        self._done: set[str] = set()  # the flows that are through it
        self._given_up: set[str] = set()

    def look(self) -> list[Pending]:
        """Empty once all is delivered.  Call it again and again."""
        while self._steps:
            if self._since is None:
                self._begin()
            if pending := list(self._pending(self._steps[0])):
                return pending
            self._steps, self._since, self._done = self._steps[1:], None, set()
        return []

    def give_up(self, pending: Collection[Pending]) -> None:
        """Go on without these flows, so that the others still deliver all that they can."""
        self._given_up.update(each.flow for each in pending)

    def _covers(self, flow: FlowInfo) -> bool:
        return flow.entity in self._entities and (not self._systems or flow.system in self._systems)

    def _begin(self) -> None:
        """Ask for the polls, or for the runs of flows with a schedule.  A node's clock may be ahead of this one."""
        store, beats = self._store, heartbeats(self._store)
        self._since = max([store.clock.time(), *(beat["time"] for beat in beats.values())])
        flows = [flow for flow in describe(store).flows if self._covers(flow)]
        if self._steps[0] == "in":
            for system in dict.fromkeys(flow.system for flow in flows if flow.inbound):
                queues.put(store, queues.inbox(system), {"poll": True})
            return
        for flow in (flow for flow in flows if flow.outbound and flow.schedule):
            store.rows.put(runs.WANTED + flow.name, self._since)
            deliver_again(store, flow.name, [])  # which wakes it

    def _pending(self, direction: str) -> Iterator[Pending]:
        hub, beats = describe(self._store), heartbeats(self._store)
        flows = {flow.name: flow for flow in (*hub.flows, *hub.partitioned_flows) if self._covers(flow)}
        found = status(self._store)
        if direction == "out":
            yield from self._unfinished_sagas(found["sagas"])
        copied = sum(stage["done"] for stage in found["first_copy"])
        for row in found["flows"]:
            flow = flows.get(row["name"])
            if flow is None or flow.dry_run or row["direction"] != direction:
                continue
            if flow.name in self._done or flow.name in self._given_up:
                continue
            ask_for_news(self._store, [flow.system], self._since or 0)
            tasks = beats.get(runner_of(beats, flow.system), {}).get("workers", {})
            if not (reason := self._reason(row, tasks)):
                self._done.add(flow.name)
            elif flow.name not in self._tableless and (obstacle := _obstacle(row)):
                yield Pending(flow.name, f"{reason} {obstacle}", seconds=math.inf)
            else:
                read_until = min(_read_until(row, tasks), self._since or 0)
                left = (row["lag"] or 0, -copied, -(row["backfill"] or {}).get("done", 0), -read_until)
                pause = flow.every if flow.tier == "batch" and not row["error"] else 0
                yield Pending(flow.name, f"{reason} {_cause(row)}".strip(), left, pause)

    def _unfinished_sagas(self, sagas: list[Row]) -> Iterator[Pending]:
        """Those that have started before the present step."""
        for row in (row for row in sagas if row["name"] in self._entities and row["name"] not in self._given_up):
            age = max((each["age"] for each in row["unfinished"]), default=-math.inf)
            if row["states"]["running"] is None:
                yield Pending(row["name"], "Its sagas have not been counted.")
            elif age >= self._store.clock.time() - (self._since or 0):
                count = sum(step["running"] + step["compensating"] for step in row["steps"])
                yield Pending(row["name"], f"Sagas that have not ended: {count:,}.", (count,))

    def _reason(self, row: Row, tasks: dict[str, Row]) -> str:
        """Why one direction of a flow is not through yet, or an empty string."""
        if row["name"] not in self._tableless:
            return self._unread(row, tasks) if row["direction"] == "in" else _undelivered(row, tasks)
        is_unread = row["direction"] == "in" and (not tasks or _read_until(row, tasks) < (self._since or 0))
        return f"{row['system']} has not been read to its end." if is_unread else ""

    def _unread(self, row: Row, tasks: dict[str, Row]) -> str:
        if row["state"] != "running" or _read_until(row, tasks) < (self._since or 0):
            backlog = row["source_backlog"]
            waiting = f", and {backlog['size']:,} {backlog['unit']} wait there" if backlog and backlog["size"] else ""
            return f"{row['system']} has not been read to its end{waiting}."
        if row["lag"]:
            return f"Requests in the inbox of {row['system']}: {row['lag']:,}."
        return _unfinished(row)


def _read_until(row: Row, tasks: dict[str, Row]) -> float:
    """The time before which the stream and the polls of the flow's system have brought every change."""
    readers = (tasks[name] for kind in ("stream", "poll") if (name := f"{kind}/{row['system']}") in tasks)
    return float(min((each.get("read_until", 0) for each in readers), default=math.inf))


def _undelivered(row: Row, tasks: dict[str, Row]) -> str:
    if row["lag"]:
        return f"Changes that have not reached {row['system']}: {row['lag']:,}."
    keeper = tasks.get(f"tables/{row['system']}", {})
    if row["name"] in keeper.get(INCOMPLETE, ()) and row["phase"] == Phase.COPYING:
        if warning := keeper.get(REFUSED_KEYS, {}).get(row["name"]):
            return f"{warning} With --force, the table stays without that key."
        return f"{_unfinished(row)} Its table is yet to get keys or indexes, which can take longer than --wait."
    return _unfinished(row) or ("It has not begun to deliver." if row["lag"] is None else "")


def _unfinished(row: Row) -> str:
    text, backfill = UNFINISHED.get(row["phase"], ""), row["backfill"]
    return f"{text} Rows so far: {backfill['done']:,}." if text and backfill and backfill["state"] != "done" else text


def _obstacle(row: Row) -> str:
    """What only a person can end."""
    if row["state"] == "paused":
        return f"It is paused. Run: crdtsync hub resume {row['name']}"
    if row["phase"] == Phase.NEEDS_PERSON:
        return "It waits for a decision. See: crdtsync hub conflicts list"
    return ""


def _cause(row: Row) -> str:
    if row["error"] or row["waiting_for"]:
        return str(row["error"] or row["waiting_for"]["reason"])
    return "No hub runs it." if row["state"] == "stopped" else ""
