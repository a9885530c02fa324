"""Says which kind of event has emptied or replaced a table, and whether the load is over.

No log says when a load ends.  If a person has allowed the table's reloads, or its rows have come back before, the hub
waits for a while before it asks or deletes.  The wait begins again whenever more rows come back.
"""

from __future__ import annotations

from collections.abc import Mapping

from crdtsync.hub.kit.gate_policy import FEW, SHARES
from crdtsync.hub.recovery.open_gaps import OpenGap
from crdtsync.hub.spec import Flow
from crdtsync.hub.store.logs.allowance import EMPTYINGS, LOADS, Allowance, Kind
from crdtsync.hub.store.logs.verifications import Report, Rollback

PAUSE_SECONDS = 20.0  # that the hub expects of a reload, unless it has seen longer ones
PROGRESS_SHARE = 0.005  # of the missing rows.  If fewer come back, that may be the work of the application


class Load:
    """Judges a load for one pass."""

    def __init__(self, flow: Flow, gap: OpenGap, report: Report, allowed: Mapping[str, Allowance], now: float) -> None:
        self._flow, self._gap, self._now = flow, gap, now
        self._filled, self._emptied = _kinds(gap)
        self._allowed = {kind: allowed[kind] for kind in (self._filled, self._emptied) if kind in allowed}
        question = report.question
        self._earlier = question if question is not None and question.since >= gap.loaded_at > 0 else None
        self.pause = report.reload_pause
        self.since = self._earlier.since if self._earlier else now  # the load has made no progress since then
        self.lacking = self._earlier.lacking if self._earlier else 0  # the records that were missing then
        self.rollback: Rollback = ""

    def note(self, rollback: Rollback, missing: int | None) -> None:
        """Take what the rows show.  A rollback stands until the load goes on, since its traces fade with time."""
        earlier = self._earlier
        has_progressed = earlier is not None and missing is not None and missing < (1 - PROGRESS_SHARE) * self.lacking
        if has_progressed and self._now - self.since <= self._flow.reload_wait:
            self.pause = max(self.pause, self._now - self.since)
        if missing is not None and (earlier is None or has_progressed):
            self.since, self.lacking = self._now, missing
        former = earlier.rollback if earlier is not None and not has_progressed else ""
        self.rollback = "exact" if "exact" in (rollback, former) else rollback or former

    @property
    def needs_answer_for_rollback(self) -> bool:
        """A nightly load undoes some changes too, so an answer covers that unless it looks just like an older dump."""
        answers = self._allowed.values()
        if self.rollback == "exact":
            return not any(each.covers_rollback for each in answers)
        return bool(self.rollback) and not answers

    @property
    def is_allowed(self) -> bool:
        return bool(self._allowed)

    @property
    def may_stay_empty(self) -> bool:
        return self._emptied in self._allowed

    def offer(self, missing: int, listed: int) -> Allowance:
        """Return what a person can allow for later nights.  The table has `listed` rows, and lacks `missing`."""
        if 2 * listed < missing:
            return Allowance(self._emptied, None, self.rollback == "exact")
        rows_max = max(2 * missing, int(SHARES["reload"] * (listed + missing)), FEW)
        return Allowance(self._filled, rows_max, self.rollback == "exact")

    def allowance_for(self, offer: Allowance) -> Allowance | None:
        return self._allowed.get(offer.kind)

    def deletes_at(self, allowance: Allowance, *, cascades: bool) -> float:
        """Return when the missing records are deleted by an answer.  A cascade cannot be undone by late rows."""
        if not self._gap.is_reload or (allowance.kind in EMPTYINGS and not self._is_expected):
            return 0
        if cascades or allowance.is_from_earlier_release:
            return self.since + self._flow.reload_wait
        return self.since + self._patience

    @property
    def asks_at(self) -> float:
        """Return when a person is asked about the missing records.  A conflict that is open stays so."""
        is_asked = self._earlier is not None and bool(self._earlier.conflict)
        return self.since + self._patience if self._gap.is_reload and self._is_expected and not is_asked else 0

    @property
    def _is_expected(self) -> bool:
        return self.pause > 0 or not LOADS.isdisjoint(self._allowed)

    @property
    def _patience(self) -> float:
        return min(max(PAUSE_SECONDS, 2 * self.pause), self._flow.reload_wait)


def _kinds(gap: OpenGap) -> tuple[Kind, Kind]:
    """Return the kind of event if the table has rows again, and the kind if it stays empty or nearly so."""
    return ("swap", "empty-swap") if gap.is_replaced else ("reload", "truncate")
