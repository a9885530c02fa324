"""Asks a person before many records are deleted or reverted, in one conflict for each flow."""

from __future__ import annotations

from typing import Literal

from crdtsync.hub import state
from crdtsync.hub.logs.verifications import OpenGap, Question, Report
from crdtsync.hub.merge import flow_conflicts
from crdtsync.hub.operations.sides import Side
from crdtsync.hub.state import State

Answer = Literal["", "follow", "keep"]
EXAMPLES_MAX = 5


class Questions:
    """For one pass.  An answer holds only for what the person was told: not after a further gap, nor for many more."""

    def __init__(self, store: State, side: Side, gap: OpenGap | None, report: Report) -> None:
        earlier, self._has_changed = report.question, report.has_changed
        self._store, self._side, self._flow, self._gap, self._earlier = store, side, side.flow, gap, earlier
        self._gap_id, self._kinds = (gap.id, gap.kinds) if gap else ("", [])
        self.is_restore = "restored" in self._kinds
        self.is_cascade = self._kinds == ["cascaded"]  # the database has deleted the rows, as it was told to
        self.answer: Answer = ""
        if earlier is not None and earlier.gap == self._gap_id:
            winner = flow_conflicts.winner_of(store, earlier.conflict)
            self.answer = "" if not winner else "follow" if winner == self._flow.system else "keep"
        self._reverted, self._vanished = 0, 0
        self._examples: list[str] = []

    def hold_reverted(self, keys: list[str]) -> None:
        self._reverted += len(keys)
        self._examples = [*self._examples, *keys[:EXAMPLES_MAX]][:EXAMPLES_MAX]

    def about_vanished(self, keys: list[str], *, is_proven: bool) -> Answer:
        """What to do about the records that a system no longer has.  Without an answer, they are held."""
        flow, earlier = self._flow, self._earlier
        if self.answer and earlier is not None and len(keys) <= earlier.records + flow.deletes_max:
            return self.answer
        is_many = (len(keys) > flow.deletes_max and not self.is_cascade) or "held" in self._kinds
        needs_a_person = is_many or not is_proven or self._has_changed or earlier is not None
        if not self.is_restore and not (flow.deletes and needs_a_person):
            return "follow"
        self._vanished = len(keys)
        self._examples = [*self._examples, *keys[:EXAMPLES_MAX]][:EXAMPLES_MAX]
        return ""

    def ask(self) -> Question | None:
        """At the end of the pass, bring the flow's conflict up to date.  Returns what waits for a person now."""
        held, earlier = self._reverted + self._vanished, self._earlier
        if held and earlier is not None and self._still_covers(earlier, held):
            return Question(earlier.conflict, earlier.records, self._gap_id)
        for row in flow_conflicts.open_conflicts_of(self._store, self._flow.name, "deletions", "restore", "gap"):
            reason = "A new conflict replaces it." if held else f"{self._flow.system} agrees with the hub again."
            flow_conflicts.lapse(self._store, row["id"], reason)
        return Question(self._open(), held, self._gap_id) if held else None

    def _still_covers(self, earlier: Question, held: int) -> bool:
        row = self._store.rows.get(state.OPEN_CONFLICTS + earlier.conflict)
        if row is None:  # an answer that came during this pass is for the next one
            is_answered = bool(flow_conflicts.winner_of(self._store, earlier.conflict))
            return is_answered and not self.answer and earlier.gap == self._gap_id
        return held <= earlier.records + self._flow.deletes_max and (row["kind"] == "restore") == self.is_restore

    def _open(self) -> str:
        flow, system = self._flow, self._flow.system
        cause, examples = f"{self._gap.reason} " if self._gap else "", ", ".join(self._examples)
        rest = f"write them to {system}" if self._side.writer else f"leave {system}, which is only read, as it is"
        if self.is_restore:
            found = f"Records that differ there: {self._reverted:,}. Records that are gone: {self._vanished:,}."
            return flow_conflicts.open_conflict(
                self._store,
                flow,
                "restore",
                f"{cause}{found} Among their keys: {examples}.",
                follow=f"Follow {system}: revert and delete these records everywhere.",
                keep=f"Keep the records as the hub has them, and {rest}.",
            )
        return flow_conflicts.open_conflict(
            self._store,
            flow,
            "deletions",
            f"{cause}Records that are gone from {system}: {self._vanished:,}. Among their keys: {examples}.",
            follow=f"Follow {system}: delete these records everywhere.",
            keep=f"Keep the records, and {rest}.",
        )
