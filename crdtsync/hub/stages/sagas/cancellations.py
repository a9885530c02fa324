"""Evaluates a saga's `cancel_when`, and keeps calls back while the hub may not have heard of a cancellation."""

from __future__ import annotations

import math
from typing import Any

from crdtsync.hub.records.merged import Merged
from crdtsync.hub.records.stored import read_merged
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.sagas.runs import Run
from crdtsync.hub.stages.sagas.triggers import evaluate
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.heartbeats import ask_for_news
from crdtsync.hub.tasks.lifecycle import conditions
from crdtsync.hub.tasks.lifecycle.conditions import Reason

RENAMES_MAX = 20  # that are followed from a run's key to its record
LOOK_SECONDS = 0.5  # between two readings of the heartbeats
HEAD_START = 5.0  # s by which a source's task may have started before the saga's


class Cancellations:
    def __init__(self, pipeline: Pipeline, saga: str) -> None:
        spec = pipeline.config.sagas[saga]
        self._rows, self._clock, self._prefix = pipeline.state.rows, pipeline.clock, state.merged_prefix(spec.entity)
        self._store = pipeline.state
        self._fields = pipeline.mergers[spec.entity].fields
        flows = pipeline.config.flows_about(spec.entity) if spec.cancel_when else []
        systems = (flow.system for flow in flows if flow.inbound and not (flow.dry_run or flow.schedule))
        self._unread_at = dict.fromkeys(systems, self._clock.time())  # when each was last known not to be read
        self._reason: Reason | None = None
        self._next_look = -math.inf

    def is_cancelled(self, key: str, run: Run) -> bool:
        """Return whether the record matches the `cancel_when` with which its run began.  Raises Invalid."""
        if not run.cancel_when:
            return False
        record = self._present_record(key)
        return record.exists and evaluate("cancel_when", run.cancel_when, self._fields, record)

    def _present_record(self, key: str) -> Merged:
        for _ in range(RENAMES_MAX):
            record = read_merged(self._rows.packed(self._prefix, [key])[0])
            if record.exists or record.moved is None:
                break
            key = record.moved.key
        return record

    def reason_to_wait(self) -> Reason | None:
        """Return a reason until each source has been read since the hub's start, and since its last outage or pause."""
        if self._unread_at and self._clock.monotonic() >= self._next_look:
            beats = sorted((beat for _, beat in self._rows.items(state.HEARTBEATS)), key=lambda beat: -beat["time"])
            unread = [system for system in self._unread_at if not self._is_read(system, beats)]
            self._reason = conditions.CANCELLATIONS.about(unread[0]) if unread else None
            self._next_look = self._clock.monotonic() + LOOK_SECONDS
        return self._reason

    def _is_read(self, system: str, beats: list[dict[str, Any]]) -> bool:
        beat = next((each for each in beats if system in each["roles"] and not each["stopped"]), None)
        if beat is None or beat["time"] < self._unread_at[system]:
            ask_for_news(self._store, [system], self._unread_at[system])
            return False
        readers = [task for kind in ("stream", "poll") if (task := beat["workers"].get(f"{kind}/{system}"))]
        if any(task["failures"] or task["state"] == "paused" for task in readers):
            self._unread_at[system] = beat["time"]
            return False
        since = max(self._unread_at[system] - HEAD_START, beat["started"])
        ask_for_news(self._store, [system], since)
        return all(task.get("read_until", 0) >= since for task in readers)
