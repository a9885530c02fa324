"""Asks a person, in one conflict for each table, about the rows that the hub can neither pair nor tell apart."""

from __future__ import annotations

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.rules.ids.matching import Matching, Tally
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State


class Undecided(Unavailable):
    """A table waits for the answer."""


def describe(flow: Flow, other: str, tally: Tally) -> str:
    examples = ", ".join(str(id) if id == theirs else f"{id} ({theirs} in {other})" for id, theirs in tally.examples)
    more = ", ..." if tally.doubtful > len(tally.examples) else ""
    return (
        f"Rows of {flow.resource} in {flow.system} resemble rows in {other}, and the hub cannot tell whether they are "
        f"the same: {tally.doubtful:,}. Their ids: {examples}{more}."
    )


class Doubts:
    """About the table of one flow.  An answer holds from the lowest to the highest id that was in doubt."""

    def __init__(self, store: State, flow: Flow) -> None:
        self._store, self._flow = store, flow
        # It has a list of the questions: the other system, the conflict, and those two ids.
        self._key = f"{state.IDS}{flow.entity}/doubts/{state.digest(flow.link)[:8]}"

    def apply_answers(self, other: str, matching: Matching) -> None:
        for system, conflict, low, high in self._store.rows.get(self._key, ()):
            if system == other and (winner := flow_conflicts.winner_of(self._store, conflict)):
                matching.decide(low, high, are_same=winner != self._flow.system)

    def ask(self, other: str, tally: Tally) -> None:
        flow = self._flow
        advice = (
            f"{flow.system} waits for the answer. If only some are the same, make those equal first: the hub compares "
            "the rows again when you answer."
        )
        conflict = flow_conflicts.open_conflict(
            self._store, flow, "pairing", f"{describe(flow, other, tally)} {advice}",
            follow="They are different rows: keep both. If they share a unique value, change it in one of them first.",
            keep=f"They are the same rows: merge them. Where a field differs, the value in {other} wins.",
        )  # fmt: skip
        self._store.rows.put(self._key, [*self._store.rows.get(self._key, ()), [other, conflict, *tally.doubtful_ids]])

    def require_answers(self) -> None:
        for _, conflict, _, _ in self._store.rows.get(self._key, ()):
            if self._store.rows.get(state.OPEN_CONFLICTS + conflict) is not None:
                raise Undecided(
                    f"A person has to say which rows of {self._flow.resource} are the same in both databases. "
                    f"See: crdtsync hub conflicts show {conflict}"
                )

    def forget(self) -> None:
        if self._store.rows.get(self._key) is not None:
            self._store.rows.delete(self._key)
