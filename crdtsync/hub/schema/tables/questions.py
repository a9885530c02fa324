"""Asks a person before a copy loses data by following a migration, and stores the answers."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Literal

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from crdtsync.hub.kit.effects import Effect
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.gate import allowances
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.allowance import Allowance
from crdtsync.hub.store.state import State

CASES = state.ROOT + "copy-questions/"  # + system: a list of `Case`
NAME_BYTES_MAX = 63

Topic = Literal["column", "table", "type", "key"]  # the first two were dropped, and the others have changed
OFFERS = {"column": Allowance("dropped-column"), "table": Allowance("dropped-table")}


class Case(Struct, frozen=True):
    """One change of a model that may cost its copy data.  It is stored as a dict."""

    topic: Topic
    entity: str
    field: str  # the first name of its column, if it is about one
    model: str  # a system
    id: str  # part of the name under which its data is saved
    conflict: str = ""
    answer: Literal["", "follow", "keep"] = ""
    detail: str = ""  # the new type, or the digest of a table that can go without a loss
    is_done: bool = False  # the table is gone
    noticed: float = 0  # when the keeper found the change

    def saved_name(self, table: str) -> str:
        """Return the name of the table that saves its data, in the schema of the copy's `table`."""
        schema, dot, name = table.rpartition(".")
        suffix, stem = f"_saved_{self.id}", "_".join(filter(None, [name, self.field.replace(".", "_")]))
        return schema + dot + stem.encode()[: NAME_BYTES_MAX - len(suffix)].decode(errors="ignore") + suffix


def load_cases(store: State, system: str) -> list[Case]:
    return msgspec.convert(store.rows.get(CASES + system, []), list[Case])


class Cases:
    """Those of one system.  Only its keeper changes them."""

    def __init__(self, store: State, system: str) -> None:
        self._store, self._system = store, system
        self._cases = {(each.topic, each.entity, each.field): each for each in load_cases(store, system)}

    def about(self, topic: Topic) -> list[Case]:
        return [each for each in self._cases.values() if each.topic == topic]

    def find(self, topic: Topic, entity: str, field: str = "") -> Case | None:
        return self._cases.get((topic, entity, field))

    def new(self, topic: Topic, entity: str, field: str, model: str) -> Case:
        """Return a case that is not stored yet."""
        clock = self._store.clock
        return Case(topic, entity, field, model, state.digest(clock.unique_id())[:6], noticed=clock.time())

    def has_remembered_answer(self, case: Case) -> bool:
        """Whether a person has answered for all drops of its topic."""
        return OFFERS[case.topic].kind in allowances.allowed(self._store, self._whole_copy(case), case.model)

    def put(self, case: Case) -> Case:
        if self.find(case.topic, case.entity, case.field) != case:
            self._cases[case.topic, case.entity, case.field] = case
            self._save()
        return case

    def close(self, case: Case, reason: str) -> None:
        """Forget a case.  The `reason` is for its question, if that is still open."""
        self.lapse(case, reason)
        if self._cases.pop((case.topic, case.entity, case.field), None):
            self._save()

    def lapse_without_table(self, entities: Collection[str]) -> None:
        """End the questions about the columns of other entities than these.  One that returns is asked again."""
        for case in self.about("column"):
            if case.entity not in entities:
                self.lapse(case, "The hub no longer writes its table.")

    def lapse(self, case: Case, reason: str) -> None:
        flow_conflicts.lapse(self._store, case.conflict, reason)

    def _save(self) -> None:
        self._store.rows.put(CASES + self._system, msgspec.to_builtins(list(self._cases.values())))
        self._store.node.sync()

    # -- questions

    def ask(
        self, case: Case, reason: str, effects: Sequence[Effect], *, follow: str, keep: str = "",
        reader: Flow | None = None,
    ) -> Case:  # fmt: skip
        """The status shows the question at the `reader` of a table that waits.  Without one, nothing waits."""
        always = OFFERS[case.topic].sentence(self._system) if case.topic in OFFERS else ""
        flow, kind = reader or self._whole_copy(case), flow_conflicts.LOSSY if reader else flow_conflicts.DROPPED
        id = flow_conflicts.open_conflict(
            self._store, flow, kind, reason, follow=follow, keep=keep, always=always, effects=effects
        )
        return self.put(replace(case, conflict=id))

    def closed_conflicts(self) -> list[str]:
        """Return those that `take_answers` has yet to look at."""
        waiting = (each.conflict for each in self._cases.values() if each.conflict and not each.answer)
        return [id for id in waiting if self._store.rows.get(state.OPEN_CONFLICTS + id) is None]

    def take_answers(self) -> None:
        """A question that has lapsed can be asked again."""
        closed = self.closed_conflicts()
        for case in [each for each in self._cases.values() if each.conflict in closed]:
            if conflict := flow_conflicts.answered_for_always(self._store, case.conflict):
                allowances.allow(self._store, self._whole_copy(case), case.model, OFFERS[case.topic], conflict)
                self._answer_alike(case)
            if winner := flow_conflicts.winner_of(self._store, case.conflict):
                self.put(replace(case, answer="follow" if winner == case.model else "keep"))
            else:
                self.put(replace(case, conflict=""))

    def _answer_alike(self, answered: Case) -> None:
        """One migration often drops several."""
        for case in self.about(answered.topic):
            if case.model == answered.model and self._store.rows.get(state.OPEN_CONFLICTS + case.conflict):
                self.put(replace(case, answer="follow"))
                self.lapse(case, f"The answer to {answered.conflict} covers it.")

    def _whole_copy(self, case: Case) -> Flow:
        """A dropped table has no flow left, so questions and remembered answers have the name of the copy's system."""
        return Flow(case.model, case.entity, "in", name=self._system)
