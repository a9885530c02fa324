"""Asks a person about a source's missing records, in one conflict for each flow.

The gate's policy decides which missing records may be deleted without that.  So does an answer that a person has given
for always, if it is about the same kind of event.
"""

from __future__ import annotations

import logging
from collections import Counter
from typing import Literal

from msgspec.structs import replace

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.kit.effects import Effect
from crdtsync.hub.kit.gate_policy import Cause, Harm, Verdict, judge
from crdtsync.hub.operations.reading import instant
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.recovery import refills
from crdtsync.hub.recovery.loads import Load
from crdtsync.hub.recovery.open_gaps import WENT_BACK, OpenGap
from crdtsync.hub.recovery.rule import MERGE
from crdtsync.hub.recovery.undated_keys import KEY
from crdtsync.hub.safety.verification.passes import Job
from crdtsync.hub.spec import STORE
from crdtsync.hub.stages.gate import cascades
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EXISTS
from crdtsync.hub.store.logs import allowances
from crdtsync.hub.store.logs.allowance import Allowance
from crdtsync.hub.store.logs.verifications import Question, Rollback

log = logging.getLogger("crdtsync.hub")

Answer = Literal["", "follow", "keep"]
KINDS: tuple[flow_conflicts.Kind, ...] = ("deletions", "restore", "gap")
EXAMPLES_MAX = 5
MAY_BE_A_MISTAKE = (
    "Such deletions are often a mistake, like a DELETE without WHERE or a cascade that nobody intended, and following "
    "them would delete the rows in the other systems too."
)
LISTING = (
    "To find all of them at an invited site, compare its table with the office's. For any other system, run "
    "`crdtsync hub reconcile FILE {flow} --limit 0`."
)
MAY_HAVE_NEW_KEY = (
    "The new row {new} has the values of {old}, so it may be that row under another key. Following would then lose "
    "the changes and child rows that other systems have given {old}. Keeping leaves both rows."
)
JOINING = "Give each missing record the key of the only new row that has its values, and delete the other records."


class Questions:
    """Asks the questions of one pass.

    An answer holds only for what the person has seen: not after a further gap, nor for many more records.
    """

    def __init__(self, job: Job, gap: OpenGap | None) -> None:
        config, store, side, report = job.pipeline.config, job.pipeline.state, job.side, job.report
        routes, self._change_log = job.pipeline.routes.values(), job.pipeline.change_log
        earlier, self._has_changed = report.question, report.has_changed
        self._config, self._routes, self._store, self._side, self._flow = config, routes, store, side, side.flow
        self._gap, self._earlier = gap, earlier
        self.verified_at = report.finished or 0  # the end of the pass before
        self._gap_id, self._kinds = (gap.id, gap.kinds) if gap else ("", [])
        is_failover = "failover" in self._kinds
        has_lost_writes = gap is not None and "lost" in gap.kinds and gap.has_unknown_writes
        self._has_lost_changes = is_failover or has_lost_writes
        self.is_cascade = self._kinds == ["cascaded"]  # the database has deleted the rows, as it was told to
        self._cause = self._cause_of(gap)
        self.answer: Answer = ""
        self.joins_rows = False  # the answer is `merge`, which otherwise follows
        if earlier is not None and earlier.gap == self._gap_id:
            winner = flow_conflicts.winner_of(store, earlier.conflict)
            self.joins_rows = winner == MERGE
            self.answer = "" if not winner else "follow" if winner in (self._flow.system, MERGE) else "keep"
        self._remember_answer()
        self._allowed = allowances.allowed(store, self._flow, side.route.fingerprint)
        self._load = None
        if gap is not None and (gap.loaded_at or gap.is_reload):
            is_usual = not (is_failover or self._has_changed)
            self._load = Load(self._flow, gap, report, self._allowed if is_usual else {}, store.clock.time())
        self._offer: Allowance | None = None
        self._waits_until = 0.0  # without a conflict, for the rest of a reload
        self._vanished = Effect(STORE, self._flow.entity, "delete")
        self._results: list[list[flow_conflicts.Row]] = []  # of following, keeping and joining
        self._unlisted_results = 0
        self._outside = 0  # of the vanished ones, those that have only left the flow's filter
        self._cascades: list[Effect] = []
        self._uncounted: list[str] = []  # the keys whose cascades matter only to a new conflict
        self._similar: dict[str, list[str]] = {}  # by the key of a missing record, those of new rows like it
        self._new_keys: dict[str, str] = {}  # the same, where no third row is like either
        self._verdict, self._digest = Verdict(), ""  # see `Question.missing`

    def _remember_answer(self) -> None:
        earlier = self._earlier
        if earlier is None or (row := flow_conflicts.answered_for_always(self._store, earlier.conflict)) is None:
            return
        if offer := earlier.offer or _offer_for(earlier.cause):
            allowances.allow(self._store, self._flow, self._side.route.fingerprint, offer, row)

    @property
    def may_be_empty(self) -> bool:
        """Return whether a listing without any row is to be believed."""
        return self.is_cascade or (self._load is not None and self._load.may_stay_empty)

    @property
    def reload_pause(self) -> float:
        """Return the value for `Report.reload_pause`."""
        return self._load.pause if self._load else 0

    def _cause_of(self, gap: OpenGap | None) -> Cause:
        if ("held" in self._kinds and "emptied" not in self._kinds) or self.is_cascade:
            return "event"
        if self._has_changed:
            return "changed file"
        return "reload" if gap is not None and gap.is_reload else "repair"

    def _add_result(self, key: str, *, is_gone: bool) -> None:
        if len(self._results) >= flow_conflicts.RESULTS_MAX:
            self._unlisted_results += 1
            return
        record = f"{self._flow.entity}:{key}"
        now = {self._flow.system: False, "hub": True} if is_gone else {"hub": True}
        kept = flow_conflicts.result(record, EXISTS, now if self._side.writer else {"hub": True}, True)
        joined = deleted = flow_conflicts.result(record, EXISTS, now, False)
        if key in self._new_keys:
            joined = flow_conflicts.result(record, KEY, {"hub": key}, self._new_keys[key])
        self._results.append([deleted, kept, joined])

    def show_results(self, question: Question) -> None:
        """Let the question after a lost log show what each answer does.  Hold the pipeline's lock."""
        if question.conflict and (self._has_lost_changes or self._new_keys):
            flow_conflicts.show_results(self._store, question.conflict, self._results, self._unlisted_results)

    def about_load(self, rollback: Rollback, missing: list[str] | None, listed: int) -> Allowance | None:
        """Take what the rows of an emptied or replaced table show.

        If they seem to have gone back, and no answer allows that, return what a person can allow for later loads.
        """
        assert self._load is not None
        self._load.note(rollback, None if missing is None else len(missing))
        self._offer = self._load.offer(len(missing or ()), listed)
        return self._offer if self._load.needs_answer_for_rollback else None

    def about_similar_rows(self, similar: dict[str, list[str]]) -> dict[str, str]:
        """Take the missing records that new rows look like.  Return those that may be joined, by the rows' keys."""
        if self._cause in self._allowed or (self._load and self._load.is_allowed):
            return {}
        counts = Counter(key for keys in similar.values() for key in keys)
        self._similar = similar
        self._new_keys = {old: keys[0] for old, keys in similar.items() if len(keys) == counts[keys[0]] == 1}
        return {new: old for old, new in self._new_keys.items()} if self.joins_rows or not self.answer else {}

    def about_missing(self, vanished: list[str], outside: list[str], listed: int, doubt: str) -> Answer:
        """Decide what to do about the records that a system no longer has, or whose rows have left the flow's filter.

        Without an answer, they are held.  `doubt` is why the listing, which has `listed` rows, may not prove that.
        Raises Unavailable.
        """
        flow, earlier, keys = self._flow, self._earlier, [*vanished, *outside]
        if self.answer and earlier is not None and len(keys) <= earlier.records + flow.deletes_max:
            return self.answer
        if not flow.deletes or (self.is_cascade and not doubt and earlier is None):
            return "follow"
        is_refill = refills.are_replaced(flow, self._gap, len(keys), self._change_log.entries(flow.entity))
        if is_refill and not (doubt or (self._load and self._load.rollback == "exact")):
            return "follow"
        self._offer = self._load.offer(len(keys), listed) if self._load else _offer_for(self._cause)
        allowance = self._load.allowance_for(self._offer) if self._load and self._offer else None
        doubt = doubt or self._doubt(allowance, keys)
        reached = [] if doubt else self._count_cascades(keys)
        now = self._store.clock.time()
        if self._load is not None and allowance is not None and not doubt:
            verdict, due = Verdict(), self._load.deletes_at(allowance, cascades=bool(reached))
            if due <= now:
                log.info("%s: a remembered answer (%s) deletes records: %d", flow.name, allowance.kind, len(keys))
                return "follow"
        else:
            cascaded = sum(each.rows for each in reached)
            verdict = self._judge(Harm(self._cause, listed + len(vanished), len(keys), cascaded, doubt=doubt))
            self._digest = state.digest(sorted(keys)) if verdict.action == "delay" else ""
            if verdict.action == "pass" or (verdict.action == "delay" and self._has_waited()):
                return "follow"
            due = self._load.asks_at if self._load else 0
        self._waits_until = due if due > now else 0
        self._verdict, self._outside = verdict, self._outside + len(outside)
        self._cascades += reached
        self._uncounted += keys if doubt else []
        for number, key in enumerate(keys):
            self._vanished.add(key)
            self._add_result(key, is_gone=number < len(vanished))
        return ""

    def _judge(self, harm: Harm) -> Verdict:
        """However few rows an older dump lacks, they do not go without an answer."""
        verdict = judge(self._flow, harm, () if harm.cause == "reload" else self._allowed)
        if verdict.action != "ask" and self._load is not None and self._load.needs_answer_for_rollback:
            return Verdict("ask", WENT_BACK)
        return verdict

    def _count_cascades(self, keys: list[str]) -> list[Effect]:
        return cascades.in_other_systems(self._config, self._store, self._routes, self._side.route, keys)

    def _doubt(self, allowance: Allowance | None, missing: list[str]) -> str:
        """Return what speaks against the deletions, whatever the policy.  `allowance` is an answer about such loads."""
        if allowance is not None:
            too_many = f"They are more than the {allowance.rows_max or 0:,} that a remembered answer covers."
            return "" if allowance.covers(len(missing)) else too_many
        if "held" in self._kinds:
            return MAY_BE_A_MISTAKE
        if old := next((key for key in missing if key in self._similar), None):
            return MAY_HAVE_NEW_KEY.format(old=old, new=self._similar[old][0])
        if self._has_changed:
            return "The flow has changed since its last verification."
        if self._earlier is not None and self._cause != "reload":
            return "An earlier question about missing records has no answer that covers them."
        return ""

    def _has_waited(self) -> bool:
        """Return whether the very same records have been missing for as long as a reload may pause."""
        earlier = self._earlier
        is_over = (
            earlier is not None and earlier.missing == self._digest and earlier.passes_at <= self._store.clock.time()
        )
        return is_over or not self._flow.reload_wait

    def ask(self) -> Question | None:
        """At the end of the pass, bring the flow's conflict up to date.  Returns what waits for a person now."""
        held, earlier = self._vanished.rows, self._earlier
        is_waiting = self._waits_until > 0
        if held and earlier is not None and not is_waiting and self._still_covers(earlier, held):
            return self._with_load(replace(earlier, gap=self._gap_id))
        self._remember_answer()  # it may have come during this pass
        for row in flow_conflicts.open_conflicts_of(self._store, self._flow.name, *KINDS):
            reason = "A new conflict replaces it." if held else f"{self._flow.system} agrees with the hub again."
            reason = "The table is being loaded again." if is_waiting else reason
            flow_conflicts.lapse(self._store, row["id"], reason)
        if not held:
            return None
        if is_waiting:
            return self._with_load(Question("", held, self._gap_id, self._cause, self._waits_until))
        passes_at = self._store.clock.time() + self._flow.reload_wait if self._verdict.action == "delay" else 0
        offer = None if self._cause == "changed file" else self._offer
        conflict = self._open(passes_at, offer.sentence(self._flow.system) if offer else "")
        return self._with_load(
            Question(conflict, held, self._gap_id, self._cause, passes_at, self._digest, offer=offer)
        )

    def _with_load(self, question: Question) -> Question:
        if (load := self._load) is None:
            return question
        return replace(question, since=load.since, lacking=load.lacking, rollback=load.rollback)

    def _still_covers(self, earlier: Question, held: int) -> bool:
        row = self._store.rows.get(state.OPEN_CONFLICTS + earlier.conflict)
        if row is None:  # an answer that came during this pass is for the next one
            is_answered = bool(flow_conflicts.winner_of(self._store, earlier.conflict))
            return is_answered and not self.answer and earlier.gap == self._gap_id
        if bool(self._new_keys) != any(side["system"] == MERGE for side in row["sides"]):
            return False
        if earlier.offer and self._offer and not earlier.offer.is_like(self._offer):
            return False
        if self._load is not None and 2 * held < earlier.records and self._was_asked_early_in_load(row):
            return False
        if self._digest or earlier.missing:  # with other records, the wait begins again
            return self._digest == earlier.missing
        return held <= earlier.records + self._flow.deletes_max

    def _was_asked_early_in_load(self, conflict: flow_conflicts.Row) -> bool:
        """Return whether most of its missing rows have come since."""
        deletions = (each for each in conflict.get("effects", ()) if each["action"] == "delete")
        return any(each["system"] == STORE and 2 * self._vanished.rows < each["rows"] for each in deletions)

    def _open(self, passes_at: float, always: str) -> str:
        flow, system, why = self._flow, self._flow.system, self._verdict.reason
        try:
            self._cascades += self._count_cascades(self._uncounted) if self._uncounted else []
        except Unavailable:
            why += " Foreign keys may delete further rows in a system that cannot be reached now."
        effects = [each for each in (self._vanished, *self._cascades) if each.rows]
        examples = ", ".join(self._vanished.examples[:EXAMPLES_MAX])
        cause = f"{self._gap.reason} " if self._gap else ""
        listing = f" {LISTING.format(flow=flow.name)}" if self._unlisted_results else ""
        rest = f"write them to {system}" if self._side.writer else f"leave {system}, which is only read, as it is"
        if passes_at:
            why += f" Unanswered, they go at {instant(passes_at)} (`reload_wait`), unless more rows come back."
        return flow_conflicts.open_conflict(
            self._store,
            flow,
            "deletions",
            f"{cause}{self._missing()} Among their keys: {examples}.{listing}",
            follow=f"Follow {system}: delete these records everywhere.",
            keep=f"Keep the records, and {rest}.",
            always=always,
            why=why,
            effects=effects,
            other_sides={MERGE: JOINING} if self._new_keys else None,
        )

    def _missing(self) -> str:
        gone = self._vanished.rows - self._outside
        sentences = [f"Records that are gone from {self._flow.system}: {gone:,}."] if gone else []
        if self._outside:
            sentences.append(f"Records whose rows the flow no longer selects: {self._outside:,}.")
        return " ".join(sentences)


def _offer_for(cause: Cause) -> Allowance | None:
    return Allowance(cause) if cause in ("event", "repair", "reload") else None
