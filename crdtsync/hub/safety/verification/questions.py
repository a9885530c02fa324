"""Asks a person about a source's missing or reverted records, in one conflict for each flow.

The gate's policy decides which missing records may be deleted without that.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Literal

from msgspec.structs import replace

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.operations.reading import instant
from crdtsync.hub.operations.sides import Side
from crdtsync.hub.safety.gate import allowances, cascades
from crdtsync.hub.safety.gate.effects import Effect
from crdtsync.hub.safety.gate.policy import Cause, Harm, Verdict, judge
from crdtsync.hub.spec import STORE, HubConfig
from crdtsync.hub.stages.merge import flow_conflicts
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.verifications import OpenGap, Question, Report
from crdtsync.hub.store.state import State

Answer = Literal["", "follow", "keep"]
KINDS: tuple[flow_conflicts.Kind, ...] = ("deletions", "restore", "gap")
EXAMPLES_MAX = 5


class Questions:
    """For one pass.  An answer holds only for what the person has seen: not after a further gap, nor for many more."""

    def __init__(
        self,
        config: HubConfig,
        store: State,
        routes: Collection[Route],
        side: Side,
        gap: OpenGap | None,
        report: Report,
    ) -> None:
        earlier, self._has_changed = report.question, report.has_changed
        self._config, self._routes, self._store, self._side, self._flow = config, routes, store, side, side.flow
        self._gap, self._earlier = gap, earlier
        self._gap_id, self._kinds = (gap.id, gap.kinds) if gap else ("", [])
        self.is_restore = "restored" in self._kinds
        self.is_failover = "failover" in self._kinds
        has_lost_writes = gap is not None and "lost" in gap.kinds and not gap.is_log_whole
        self.has_lost_changes = not self.is_restore and (self.is_failover or has_lost_writes)
        self.is_cascade = self._kinds == ["cascaded"]  # the database has deleted the rows, as it was told to
        self._cause = self._cause_of(gap)
        self.answer: Answer = ""
        if earlier is not None and earlier.gap == self._gap_id:
            winner = flow_conflicts.winner_of(store, earlier.conflict)
            self.answer = "" if not winner else "follow" if winner == self._flow.system else "keep"
        if earlier is not None and flow_conflicts.is_for_always(store, earlier.conflict):
            allowances.allow(store, self._flow, side.route.fingerprint, earlier.cause)
        self._reverted = Effect(STORE, self._flow.entity, "change")
        self._vanished = Effect(STORE, self._flow.entity, "delete")
        self._outside = 0  # of the vanished ones, those that have only left the flow's filter
        self._cascades: list[Effect] = []
        self._uncounted: list[str] = []  # the keys whose cascades matter only to a new conflict
        self._verdict, self._digest = Verdict(), ""  # see `Question.missing`

    def _cause_of(self, gap: OpenGap | None) -> Cause:
        if "held" in self._kinds or self.is_cascade:
            return "event"
        if self._has_changed:
            return "changed file"
        return "reload" if gap is not None and gap.is_reload else "repair"

    def hold_reverted(self, keys: list[str]) -> None:
        for key in keys:
            self._reverted.add(key)

    def about_missing(self, vanished: list[str], outside: list[str], table_rows: int, doubt: str) -> Answer:
        """What to do about the records that a system no longer has, or whose rows have left the flow's filter.

        Without an answer, they are held.  `doubt` is why the listing may not prove that.  Raises Unavailable.
        """
        flow, earlier, keys = self._flow, self._earlier, [*vanished, *outside]
        if self.answer and earlier is not None and len(keys) <= earlier.records + flow.deletes_max:
            return self.answer
        if not (flow.deletes or self.is_restore) or (self.is_cascade and not doubt and earlier is None):
            return "follow"
        doubt = doubt or self._doubt()
        reached = [] if doubt else self._count_cascades(keys)
        harm = Harm(self._cause, table_rows, len(keys), sum(each.rows for each in reached), doubt=doubt)
        verdict = judge(flow, harm, allowances.allowed(self._store, flow, self._side.route.fingerprint))
        self._digest = state.digest(sorted(keys)) if verdict.action == "delay" else ""
        if verdict.action == "pass" or (verdict.action == "delay" and self._has_waited()):
            return "follow"
        self._verdict, self._outside = verdict, self._outside + len(outside)
        self._cascades += reached
        self._uncounted += keys if doubt else []
        for key in keys:
            self._vanished.add(key)
        return ""

    def _count_cascades(self, keys: list[str]) -> list[Effect]:
        return cascades.in_other_systems(self._config, self._store, self._routes, self._side.route, keys)

    def _doubt(self) -> str:
        """What speaks against the deletions, whatever their number."""
        if self.is_restore:
            return "The system was restored."
        if "held" in self._kinds:
            return "They exceed the flow's limit for reported deletions."
        if self._has_changed:
            return "The flow has changed since its last verification."
        if self._earlier is not None and self._cause != "reload":
            return "An earlier question about missing records has no answer that covers them."
        return ""

    def _has_waited(self) -> bool:
        """Whether the very same records have been missing for as long as a reload may pause."""
        earlier = self._earlier
        is_over = (
            earlier is not None and earlier.missing == self._digest and earlier.passes_at <= self._store.clock.time()
        )
        return is_over or not self._flow.reload_wait

    def ask(self) -> Question | None:
        """At the end of the pass, bring the flow's conflict up to date.  Returns what waits for a person now."""
        held, earlier = self._reverted.rows + self._vanished.rows, self._earlier
        if held and earlier is not None and self._still_covers(earlier, held):
            return replace(earlier, gap=self._gap_id)
        for row in flow_conflicts.open_conflicts_of(self._store, self._flow.name, *KINDS):
            reason = "A new conflict replaces it." if held else f"{self._flow.system} agrees with the hub again."
            flow_conflicts.lapse(self._store, row["id"], reason)
        if not held:
            return None
        passes_at = self._store.clock.time() + self._flow.reload_wait if self._verdict.action == "delay" else 0
        return Question(self._open(passes_at), held, self._gap_id, self._cause, passes_at, self._digest)

    def _still_covers(self, earlier: Question, held: int) -> bool:
        row = self._store.rows.get(state.OPEN_CONFLICTS + earlier.conflict)
        if row is None:  # an answer that came during this pass is for the next one
            is_answered = bool(flow_conflicts.winner_of(self._store, earlier.conflict))
            return is_answered and not self.answer and earlier.gap == self._gap_id
        if self._digest or earlier.missing:  # with other records, the wait begins again
            return self._digest == earlier.missing
        return held <= earlier.records + self._flow.deletes_max and (row["kind"] == "restore") == self.is_restore

    def _open(self, passes_at: float) -> str:
        flow, system, why = self._flow, self._flow.system, self._verdict.reason
        try:
            self._cascades += self._count_cascades(self._uncounted) if self._uncounted else []
        except Unavailable:
            why += " Foreign keys may delete further rows in a system that cannot be reached now."
        effects = [each for each in (self._reverted, self._vanished, *self._cascades) if each.rows]
        examples = ", ".join([*self._reverted.examples, *self._vanished.examples][:EXAMPLES_MAX])
        cause = f"{self._gap.reason} " if self._gap else ""
        rest = f"write them to {system}" if self._side.writer else f"leave {system}, which is only read, as it is"
        if self.is_restore:
            found = (
                f"Records that differ there: {self._reverted.rows:,}. Records that are gone: {self._vanished.rows:,}."
            )
            follow = f"Follow {system}: revert and delete these records everywhere."
            keep = f"Keep the records as the hub has them, and {rest}."
            reason = f"{cause}{found} Among their keys: {examples}."
            return flow_conflicts.open_conflict(
                self._store, flow, "restore", reason, follow=follow, keep=keep, why=why, effects=effects
            )
        if passes_at:
            why += f" Unanswered, they go at {instant(passes_at)} (`reload_wait`), unless more rows come back."
        return flow_conflicts.open_conflict(
            self._store,
            flow,
            "deletions",
            f"{cause}{self._missing()} Among their keys: {examples}.",
            follow=f"Follow {system}: delete these records everywhere.",
            keep=f"Keep the records, and {rest}.",
            always=allowances.offer(flow, self._cause),
            why=why,
            effects=effects,
        )

    def _missing(self) -> str:
        gone = self._vanished.rows - self._outside
        sentences = [f"Records that are gone from {self._flow.system}: {gone:,}."] if gone else []
        if self._outside:
            sentences.append(f"Records whose rows the flow no longer selects: {self._outside:,}.")
        return " ".join(sentences)
