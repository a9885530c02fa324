"""Asks a person before a copy loses data by following a migration, and stores the answers.

All that one migration would cost a copy is one question.  So the cases are gathered until the migration has ended.
If it has a question about renames, that one covers them; see `rules/migrations/questions.py`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Literal, NamedTuple

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.effects import Effect
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.rules.migrations.holds import Holds, load_holds
from crdtsync.hub.rules.migrations.models import load_model
from crdtsync.hub.rules.migrations.questions import PATIENCE_SECONDS, QUIET_SECONDS, is_gathering
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import allowances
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
    answer: Literal["", "follow", "keep", "save"] = ""  # the last saves the data of a drop, and follows it
    detail: str = ""  # the new type, the digest of a table that can go without a loss, or where rows were saved early
    is_done: bool = False  # the table is gone
    noticed: float = 0  # when the keeper found the change

    def saved_name(self, table: str) -> str:
        """Return the name of the table that saves its data, in the schema of the copy's `table`."""
        schema, dot, name = table.rpartition(".")
        suffix, stem = f"_saved_{self.id}", "_".join(filter(None, [name, self.field.replace(".", "_")]))
        return schema + dot + stem.encode()[: NAME_BYTES_MAX - len(suffix)].decode(errors="ignore") + suffix


class _Part(NamedTuple):
    """It is what one case adds to a question.  The fields are the arguments of `Cases.ask`."""

    case: Case
    reason: str
    effects: Sequence[Effect]
    follow: str
    keep: str
    reader: Flow | None


def _joined(sentences: Iterable[str]) -> str:
    return " ".join(dict.fromkeys(filter(None, sentences)))


def load_cases(store: State, system: str) -> list[Case]:
    return msgspec.convert(store.rows.get(CASES + system, []), list[Case])


class Cases:
    """Those of one system.  Only its keeper changes them."""

    def __init__(self, store: State, system: str) -> None:
        self._store, self._system = store, system
        self._cases = {(each.topic, each.entity, each.field): each for each in load_cases(store, system)}
        self._gathered: list[_Part] = []  # during the present look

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
        """Add a case to its migration's question.  Call it at each look until the case has a `conflict`.

        The status shows the question at the `reader` of a table that waits.  Without one, nothing waits.
        """
        self._gathered.append(_Part(case, reason, effects, follow, keep, reader))
        return self.put(case)

    def open_questions(self, config: HubConfig) -> bool:
        """Ask about the cases that this look has gathered.  Returns whether there are any, so another look is due."""
        for model, parts in grouped(self._gathered, lambda each: each.case.model).items():
            holds, now = load_holds(self._store, model), self._store.clock.time()
            if not (uncovered := self._take_joint_answers(holds, parts)):
                continue
            ages = [now - each.case.noticed for each in uncovered]
            is_under_way = min(ages) < QUIET_SECONDS or is_gathering(holds, now) or self._misses_table(config, model)
            if max(ages) >= PATIENCE_SECONDS or not is_under_way:
                self._open(uncovered)
        return bool(self._gathered)

    def _take_joint_answers(self, holds: Holds, parts: list[_Part]) -> list[_Part]:
        """Apply the answers to the model's questions about renames.  Return the parts that none of those covers."""
        covered, others = {each.subject: each for each in holds.losses if each.conflict}, []
        for part in parts:
            case = part.case
            if (loss := covered.get((case.topic, case.entity, case.field))) is None:
                others.append(part)
            elif loss.is_followed is not None:
                self.put(replace(case, answer="save" if loss.is_followed and case.topic != "type" else "keep"))
        return others

    def _misses_table(self, config: HubConfig, system: str) -> bool:
        """A table becomes a case only when it has been missing for a while."""
        flows = config.flows_of(system) if system in config.followed else ()
        return any(model.is_missing for flow in flows if (model := load_model(self._store, system, flow.resource)))

    def _open(self, parts: list[_Part]) -> None:
        reader = next((each.reader for each in parts if each.reader), None)
        id = flow_conflicts.open_conflict(
            self._store,
            reader or self._whole_copy(parts[0].case),
            flow_conflicts.LOSSY if reader else flow_conflicts.DROPPED,
            _joined(each.reason for each in parts),
            follow=_joined(each.follow for each in parts),
            keep=_joined(each.keep for each in parts),
            always="" if reader else _joined(OFFERS[each.case.topic].sentence(self._system) for each in parts),
            effects=[effect for each in parts for effect in each.effects],
        )
        for case in (each.case for each in parts):
            self._cases[case.topic, case.entity, case.field] = replace(case, conflict=id)
        self._save()

    def closed_conflicts(self) -> list[str]:
        """Return those that `take_answers` has yet to look at."""
        waiting = (each.conflict for each in self._cases.values() if each.conflict and not each.answer)
        return [id for id in waiting if self._store.rows.get(state.OPEN_CONFLICTS + id) is None]

    def take_answers(self) -> None:
        """A question that has lapsed can be asked again."""
        closed, self._gathered = self.closed_conflicts(), []
        for case in [each for each in self._cases.values() if each.conflict in closed]:
            if conflict := flow_conflicts.answered_for_always(self._store, case.conflict):
                allowances.allow(self._store, self._whole_copy(case), case.model, OFFERS[case.topic], conflict)
                self._answer_alike(case)
            if winner := flow_conflicts.winner_of(self._store, case.conflict):
                self.put(replace(case, answer="follow" if winner == case.model else "keep"))
            else:
                self.put(replace(case, conflict=""))

    def _answer_alike(self, answered: Case) -> None:
        """The questions about earlier migrations may still be open."""
        alike = (case for case in self.about(answered.topic) if case.model == answered.model)
        for case in [each for each in alike if self._store.rows.get(state.OPEN_CONFLICTS + each.conflict)]:
            self.put(replace(case, answer="follow"))
            self.lapse(case, f"The answer to {answered.conflict} covers it.")

    def _whole_copy(self, case: Case) -> Flow:
        """A dropped table has no flow left, so questions and remembered answers have the name of the copy's system."""
        return Flow(case.model, case.entity, "in", name=self._system)
