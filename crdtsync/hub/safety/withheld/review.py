"""Judges the writes that a flow's gate has withheld, asks a person if they do not pass, and acts on the answer.

An answer covers exactly the rows that its conflict has counted.  Rows that are withheld later are judged after it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection
from typing import Any

from msgspec.structs import replace

from crdtsync.hub.connector import Connector
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.effects import Effect
from crdtsync.hub.kit.gate_policy import Cause, Harm, judge
from crdtsync.hub.mapping.pages import chunks
from crdtsync.hub.operations.actions import deliver_again
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.records.claims import Claim, Claims
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.privacy.screen import Screen
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.gate import cascades
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import fields_of
from crdtsync.hub.store.logs import queues, undo_log
from crdtsync.hub.store.logs.undo_log import FieldStep, Step

QUIET_SECONDS = 1.0  # without a further withheld write, after which their number counts as known
QUIET_WAIT_MAX = 30.0  # s; then they are judged although more are coming
AGAIN_SECONDS = 5.0  # at least, between two looks at whether an open conflict is still needed
REST_FACTOR = 20  # times as long as that look has taken
PASSED_SECONDS = 60.0  # for which deletions that have passed count towards those that follow
KINDS: tuple[flow_conflicts.Kind, ...] = ("existing", "removals")

REASONS: dict[Cause, str] = {
    "repair": "A verification or `reconcile --fix` has found rows that should not be there.",
    "changed file": "The hub file has changed, and no longer selects these records.",
    "undo": "An undo has taken back the creation of these records.",
}

Held = dict[str, Claim]  # by key


class Review:
    def __init__(self, pipeline: Pipeline, delivery: Delivery, system: Collection[Review] = ()) -> None:
        """`system` has the reviews of all flows into its system."""
        self._system = system
        self._pipeline, self._store, self._delivery = pipeline, pipeline.state, delivery
        self._route, self._flow = delivery.route, delivery.route.flow
        self._claims = Claims(pipeline.state, self._flow)
        self._screen = Screen.of(pipeline.state, self._route)
        self._reviewed = 0.0  # the `withheld_at` of the last review
        self._waiting_since = self._again_at = 0.0
        self._asked: set[str] = set()  # the conflicts that were open then
        self._passed: dict[Cause, tuple[float, int]] = {}  # when deletions last passed, and how many in a row

    def is_due(self) -> bool:
        withheld_at, now = self._claims.withheld_at, self._pipeline.clock.monotonic()
        if not withheld_at or self._store.is_paused(self._flow.name) or not self._delivery.first_copy.is_done:
            return False
        if self._flow.has_subset and not all(each._has_listed_all() for each in self._system):
            return False
        if any(self._store.rows.get(state.OPEN_CONFLICTS + id) is None for id in self._asked):
            return True
        if withheld_at == self._reviewed:
            return now >= self._again_at
        self._waiting_since = self._waiting_since or now
        is_quiet = self._store.clock.time() > withheld_at + QUIET_SECONDS
        is_complete = is_quiet and not queues.depth(self._store, queues.MERGE) and not self._has_requests()
        return is_complete or now > self._waiting_since + QUIET_WAIT_MAX

    def _has_listed_all(self) -> bool:
        return self._delivery.first_copy.is_done or self._store.is_paused(self._flow.name)

    def _has_requests(self) -> bool:
        return queues.depth(self._store, queues.outbox(self._flow.name)) > 0

    def run(self, connector: Callable[[], Connector]) -> None:
        """Raises Unavailable."""
        began, withheld_at = self._pipeline.clock.monotonic(), self._claims.withheld_at
        is_delivered = not self._has_requests()
        groups: dict[tuple[str, Cause, bool], Held] = defaultdict(dict)
        allowed = []
        for key, claim in self._claims.items():
            if claim.status == "held":
                groups[claim.conflict, claim.cause, claim.is_own][key] = claim
            elif claim.status == "allowed":
                allowed.append(key)
        self._claims.drop(allowed if is_delivered else ())
        asked: dict[tuple[Cause, bool], str] = {}
        for (conflict, cause, is_own), held in sorted(groups.items(), reverse=True):  # those that were shown first
            if (cause, is_own) not in asked and (conflict := self._settle(connector, conflict, cause, held)):
                asked[cause, is_own] = conflict
        self._asked = set(asked.values())
        for row in flow_conflicts.open_conflicts_of(self._store, self._flow.name, *KINDS):
            if row["id"] not in self._asked:
                flow_conflicts.lapse(self._store, row["id"], "These writes no longer wait.")
        with self._pipeline.lock:
            if not groups and (is_delivered or not allowed) and self._claims.withheld_at == withheld_at:
                self._claims.note_withheld(0)
        self._reviewed, self._waiting_since, now = withheld_at, 0, self._pipeline.clock.monotonic()
        self._again_at = now + max(AGAIN_SECONDS if asked else QUIET_SECONDS, REST_FACTOR * (now - began))

    def _settle(self, connector: Callable[[], Connector], conflict: str, cause: Cause, held: Held) -> str:
        """Returns the conflict in which the writes wait, if they do."""
        if self._flow.has_subset and cause == "changed file" and next(iter(held.values())).is_own:
            return self._settle_subset(connector, conflict)
        # In this order, an answer that arrives between the two looks does not lead to a new question.
        is_open = bool(conflict) and self._store.rows.get(state.OPEN_CONFLICTS + conflict) is not None
        if conflict and (winner := flow_conflicts.winner_of(self._store, conflict)):
            self._spare(held) if winner == self._flow.system else self._release(held)
            return ""
        is_own = next(iter(held.values())).is_own
        if is_own and not (held := self._still_deleted(held)):
            return ""
        harm, effects = self._removals(connector(), cause, held) if is_own else self._overwrites(cause, held)
        verdict = judge(self._flow, harm)
        # What is left of a question does not pass for being little, unless it was about a cascade that is gone.
        if verdict.action == "pass" and not (is_open and cause != "undo" and harm.rows):
            self._passed[cause] = (self._pipeline.clock.monotonic(), harm.rows)
            self._release(held)
            return ""
        if not is_open:
            conflict = self._ask(cause, effects, verdict.reason, is_own=is_own)
            self._update(held, lambda claim: replace(claim, conflict=conflict))
        return conflict

    def _settle_subset(self, connector: Callable[[], Connector], conflict: str) -> str:
        """The rows that a new condition leaves out wait or go together in all tables, or orders would lose lines."""
        parts = {each: held for each in self._system if (held := each._left_out(conflict))}
        if parts and conflict and self._store.rows.get(state.OPEN_CONFLICTS + conflict) is not None:
            return conflict
        winner = conflict and flow_conflicts.winner_of(self._store, conflict)
        if parts and not winner:
            found = {each: each._removals(connector(), "changed file", held) for each, held in parts.items()}
            verdicts = {each: judge(each._flow, harm) for each, (harm, _) in found.items()}
            if asker := next((each for each, verdict in verdicts.items() if verdict.action != "pass"), None):
                effects = [found[each][1][0] for each in found]
                conflict = asker._ask("changed file", effects, verdicts[asker].reason, is_own=True)
                for each, held in parts.items():
                    each._update(held, lambda claim: replace(claim, conflict=conflict))
                return conflict
        with self._pipeline.lock:  # so that one turn has them all
            for each, held in parts.items():
                each._spare(held) if winner == self._flow.system else each._release(held)
        return ""

    def _left_out(self, conflict: str) -> Held:
        """Return the removals for a changed file that wait in this conflict, or in none if it is empty."""
        wanted = ("held", "changed file", True, conflict)
        claims = self._claims.items()
        return self._still_deleted({k: c for k, c in claims if (c.status, c.cause, c.is_own, c.conflict) == wanted})

    # -- what the writes would do

    def _effect(self, action: Any) -> Effect:
        return Effect(self._flow.system, self._flow.resource or self._flow.entity, action)

    def _overwrites(self, cause: Cause, held: Held) -> tuple[Harm, list[Effect]]:
        changes, deletions = self._effect("change"), self._effect("delete")
        for claim in held.values():
            (deletions if claim.is_deletion else changes).add(claim.example)
        return Harm(cause, len(held), foreign=len(held)), [each for each in (changes, deletions) if each.rows]

    def _still_deleted(self, held: Held) -> Held:
        """A two-way flow has nothing to write for a record that has come back, so its gate does not notice that."""
        if not self._route.two_way:
            return held
        records = (each for keys in chunks(held) for each in Work(self._store).records(self._flow.entity, keys))
        back = {record.key for record in records if record.merged.exists and not self._is_removal(record.key)}
        self._claims.drop(back)
        return {key: claim for key, claim in held.items() if key not in back}

    def _is_removal(self, key: str) -> bool:
        return self._screen is not None and self._screen.present_verdict(key).hides

    def _removals(self, connector: Connector, cause: Cause, held: Held) -> tuple[Harm, list[Effect]]:
        deletions, reached = self._effect("delete"), list[Effect]()
        try:
            rows = cascades.rows_to_delete(connector, self._route, held)
            reached = cascades.effects_of(self._flow.system, rows, deletions)
        except NotImplementedError:
            for key in held:
                deletions.add(key)
        passed_at, passed = self._passed.get(cause, (0.0, 0))
        passed = passed if self._pipeline.clock.monotonic() < passed_at + PASSED_SECONDS else 0
        table_rows = passed + self._count_rows(connector, at_most=100 * (deletions.rows + passed))
        harm = Harm(cause, table_rows, deletions.rows and deletions.rows + passed, sum(each.rows for each in reached))
        return harm, [deletions, *reached]

    def _count_rows(self, connector: Connector, *, at_most: int) -> int:
        """A system that cannot be counted is taken to be large."""
        try:
            if connector.can("count"):
                partitions = self._route.share.partitions if self._route.share else 1
                return connector.count(self._flow, at_most) // partitions
            if not (self._flow.verify and connector.lists_records(self._flow)):
                return at_most
            counted = 0
            for page in connector.scan(self._flow, None):
                if (counted := counted + len(page.events)) >= at_most:
                    break
            return counted
        except NotImplementedError:
            return at_most

    # -- the question, and its answers

    def _ask(self, cause: Cause, effects: list[Effect], why: str, *, is_own: bool) -> str:
        flow, table = self._flow, ", ".join(dict.fromkeys(each.table for each in effects if not each.is_cascade))
        rows = sum(each.rows for each in effects if not each.is_cascade)
        saved = "The hub saves them first, and `crdtsync hub undo` puts them back."
        if not is_own:
            reason = f"{flow.system} has rows of its own in {table} under the keys of records: {rows:,}."
            advice = " If the flow's `resource`, `key` or `direction` is wrong, correct it." * (cause == "changed file")
            follow = "Leave these rows as they are. The records with their keys are not written there."
            keep = f"Overwrite these rows. {saved}"
            return flow_conflicts.open_conflict(
                self._store, flow, "existing", reason + advice, follow=follow, keep=keep, why=why, effects=effects
            )
        reason = f"{REASONS[cause]} Rows that would be deleted from {table} in {flow.system}: {rows:,}."
        if reached := ", ".join(f"{each.rows:,} of {each.table}" for each in effects if each.is_cascade):
            reason += f" Rows that would go with them: {reached}."
        follow = "Keep the rows, and their records everywhere." if self._route.two_way else "Leave the rows there."
        keep = f"Delete the rows. {saved}"
        return flow_conflicts.open_conflict(
            self._store, flow, "removals", reason, follow=follow, keep=keep, why=why, effects=effects
        )

    def _update(self, held: Held, change: Callable[[Claim], Claim]) -> list[str]:
        """Change the claims that the gate has not changed meanwhile.  Returns their keys."""
        changed = []
        for keys in chunks(held):
            with self._pipeline.lock:
                same = [key for key, claim in self._claims.of(keys).items() if claim == held[key]]
                self._claims.put({key: change(held[key]) for key in same})
            changed += same
        return changed

    def _release(self, held: Held) -> None:
        for keys in chunks(held, min(self._flow.batch_size, 1000)):
            with self._pipeline.lock:  # so that the gate sees the request only with the claims
                deliver_again(self._store, self._flow.name, keys)
                self._update({key: held[key] for key in keys}, lambda claim: replace(claim, status="allowed"))

    def _spare(self, held: Held) -> None:
        existing = {key: claim for key, claim in held.items() if not self._route.two_way or self._is_removal(key)}
        self._update(existing, lambda claim: Claim("spared", claim.is_own, claim.cause))
        for keys in chunks((key for key in held if key not in existing), 100):
            self._restore_records(keys)
            self._claims.drop(keys)

    def _restore_records(self, keys: list[str]) -> None:
        """From the rows that the system has kept, by an undo of their deletion."""
        work, entity, steps = Work(self._store), self._flow.entity, []
        for record in work.records(entity, keys):
            known = fields_of(work.link(record, self._route.link_prefix).known)
            if not record.merged.exists:
                fields = {name: FieldStep(value) for name, value in known.items()}
                steps.append(codec.pack(Step(record.key, "restore", record.merged.version, fields)))
        id = undo_log.ID_PREFIX + state.digest(self._pipeline.clock.unique_id())[:10]
        request = undo_log.Request(
            self._pipeline.clock.time(), "hub", "A person has kept the rows.", f"deletions of {entity}", 1
        )
        self._store.rows.put(undo_log.REQUESTS + id, request)
        part = {"undo": id, "part": 0, "entity": entity, "steps": undo_log.compress_steps(steps)}
        queues.put(self._store, queues.MERGE, part | {"renames": self._pipeline.change_log.renames(entity)}, len(steps))
