"""Decides whether the two records of a pair are one thing, and asks a person where the data cannot tell.

The first question is about a unique key of the table, and its answer holds for later pairs too.  If that answer is
that such rows are different, each pair gets a conflict that says how to part them.  It lapses once that is done.
A pair that cannot be merged gets a conflict that offers to delete either row.
"""

from __future__ import annotations

import logging
from collections.abc import Container, Sequence
from typing import Any

import msgspec

from crdtsync.hub.config.ids import match_fields
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.effects import VALUE_LENGTH_MAX, Effect
from crdtsync.hub.kit.sentences import listed
from crdtsync.hub.kit.spelling import key_text
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.records.duplicates import (
    ANSWERS,
    DIFFERENT,
    KIND,
    NEWER,
    OLDER,
    SAME,
    Answer,
    all_answers,
    decode_answer,
    question_id,
)
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.privacy.joins import texts
from crdtsync.hub.runtime.duplicates.likeness import Likeness
from crdtsync.hub.runtime.duplicates.pairs import Pair, Pairs
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

log = logging.getLogger("crdtsync.hub")

SINGLE_QUESTIONS_MAX = 50  # that are open at once for a unique key.  Further pairs wait for their turn
KEYS_MAX = 1000  # that a question lists for the status
MERGER = "The older row stays, and the rows that refer to the newer one follow."
BETWEEN_BRANCHES = " If the two belong to different branches, those rows leave one branch, and the other gets them."
DELETION = "Its foreign keys act on the rows that refer to it. The hub saves what it deletes for `hub undo`."
TABLE_ANSWERS = {
    SAME: "Make one row of each such pair, now and from now on.",
    DIFFERENT: "Keep both rows of each such pair, and report it until one of them gets another value.",
}
PAIR_ANSWERS = {SAME: "Make one row of only these two."}

Row = dict[str, Any]


class Questions:
    """Serves the pairs of one entity."""

    def __init__(self, pipeline: Pipeline, pairs: Pairs, likeness: Likeness) -> None:
        self._store, self._pairs, self._entity, self._likeness = pipeline.state, pairs, pairs.entity, likeness
        self._fields = pipeline.mergers[pairs.entity].fields

    def reason_to_merge(self, work: Work, pair: Pair) -> str:
        """Return why a pair is one thing, or an empty text if that is for a person to say."""
        if not self._pairs.can_merge(pair):
            return ""
        one, other = (self._fields.unseal(work.record(self._entity, key).merged.values) for key in pair[1:])
        match = match_fields(self._fields.entity)
        if match and (set(match) == set(pair.fields) or texts(one, match) == (texts(other, match) or ())):
            return "`match` says that they are one thing"
        answer = self._answer(pair.fields, pair[1:]) or self._answer(pair.fields)
        if answer:
            return f"{answer.by} has said that they are one thing" if answer.side == SAME else ""
        are_equal = all(map(self._pairs.is_mere_id, pair[1:])) and self._likeness.are_equal(one, other, pair.fields)
        return "they differ only in their ids, counts and time stamps" if are_equal else ""

    def unwanted(self, pair: Pair) -> str:
        """Return the key of the record that a person has chosen to delete, or an empty text."""
        answer = self._answer(pair.fields, pair[1:])
        return {OLDER: pair.duplicate, NEWER: pair.kept}.get(answer.side, "") if answer else ""

    def _answer(self, fields: Sequence[str], keys: Sequence[str] = ()) -> Answer | None:
        answer = self._store.rows.load(ANSWERS + question_id(self._entity, fields, keys), decode_answer)
        return answer if answer is not None and answer.side else None

    def ask(self, work: Work, pairs: Sequence[Pair]) -> list[str]:
        """Open or update the questions about undecided pairs, and return their ids.  Hold the pipeline's lock."""
        ids = []
        for fields, some in grouped(pairs, lambda pair: pair.fields).items():
            can_merge = self._pairs.can_merge(some[0])
            answer = Answer(self._entity, list(fields), is_about_table=can_merge and self._answer(fields) is None)
            about = self._about_pair if can_merge else self._about_deletion
            singles = (about(work, pair) for pair in some[:SINGLE_QUESTIONS_MAX])
            for row in [self._about_table(work, some)] if answer.is_about_table else singles:
                self._open(row, answer)
                ids.append(row["id"])
        return ids

    def _open(self, row: Row, answer: Answer) -> None:
        if (known := self._store.rows.get(key := state.OPEN_CONFLICTS + row["id"])) is None:
            log.warning("%s Decide with: crdtsync hub conflicts show %s", row["cause"], row["id"])
        else:
            sides = [old | {"value": new["value"]} for old, new in zip(known["sides"], row["sides"], strict=True)]
            row = known | {name: row[name] for name in ("cause", "reason", "effects", "keys")} | {"sides": sides}
        if row != known:
            with self._store.bucket.batch():
                self._store.rows.put(key, row)
                self._store.rows.put(ANSWERS + row["id"], answer)

    def _about_table(self, work: Work, pairs: Sequence[Pair]) -> Row:
        first = pairs[0]
        cause = (
            f"Are two rows of {self._entity} with the same {listed(first.fields)} one thing? {self._told(work, first)} "
            f"Pairs that wait, with the rows that refer to them: {len(pairs):,}."
        )
        row = self._row(work, pairs, cause, TABLE_ANSWERS)
        return row | {"id": question_id(self._entity, first.fields)}

    def _about_pair(self, work: Work, pair: Pair) -> Row:
        cause = (
            f"Two different rows have the same {listed(pair.fields)}. {self._told(work, pair)} Change that value in "
            "one of them, or delete one. The hub then delivers the rest by itself."
        )
        row = self._row(work, [pair], cause, PAIR_ANSWERS)
        return row | {"id": question_id(self._entity, pair.fields, pair[1:])}

    def _about_deletion(self, work: Work, pair: Pair) -> Row:
        cause = (
            f"Two rows have the same {listed(pair.fields)}, and the hub cannot merge them. {self._told(work, pair)} "
            "Choose the row that stays, or change that value in one of them."
        )
        answers = {
            side: f"Keep {self._entity}:{kept}, and delete {self._entity}:{other}. {DELETION}"
            for side, kept, other in ((OLDER, pair.kept, pair.duplicate), (NEWER, pair.duplicate, pair.kept))
        }
        row = flow_conflicts.new_row(self._store, self._pairs.flows[0], KIND, cause, answers)
        return row | {"id": question_id(self._entity, pair.fields, pair[1:]), "keys": list(pair[1:])}

    def _told(self, work: Work, pair: Pair) -> str:
        records = work.records(self._entity, list(pair[1:]))
        places = {each.name: self._pairs.systems_with(work, each) or ["the hub"] for each in records}
        one, other = (f"{name} is in {listed(systems)}" for name, systems in places.items())
        return f"{one}, {other}, and a database cannot have both."

    def _row(self, work: Work, pairs: Sequence[Pair], cause: str, answers: dict[str, str]) -> Row:
        merger = MERGER + BETWEEN_BRANCHES * bool(self._likeness.subset_rules)
        answers = answers | {SAME: f"{answers[SAME]} {merger} {self._about_values(pairs[0])}"}
        row = flow_conflicts.new_row(self._store, self._pairs.flows[0], KIND, cause, answers)
        effects = {flow.system: Effect(flow.system, flow.resource, "delete") for flow in self._pairs.flows}
        for pair in pairs:
            duplicate = work.record(self._entity, pair.duplicate)
            values = ", ".join(self._shown(name, self._pairs.row_of(duplicate)[name]) for name in pair.fields)
            for system in self._pairs.systems_with(work, duplicate):
                effects[system].add(f"{pair.duplicate}: it becomes one row with {pair.kept}, which also has {values}")
        return row | {
            "effects": msgspec.to_builtins([each for each in effects.values() if each.rows]),
            "keys": [key for pair in pairs for key in pair[1:]][:KEYS_MAX],
        }

    def _about_values(self, pair: Pair) -> str:
        if self._pairs.is_keyless:
            return (
                "The table has no key, so the older row keeps all its values, and the conflict log gets those of the "
                "newer one. If a column is a total, correct it afterwards."
            )
        lost_key = "" if self._pairs.is_mere_id(pair.duplicate) else "The newer row's key no longer finds a row. "
        return lost_key + self._about_counters()

    def _about_counters(self) -> str:
        """Say which values add up, since a total that the file does not call a counter loses one site's part."""
        if counters := [name for name, field in self._fields.entity.fields.items() if field.merge == "sum"]:
            return f"Only the values of {listed(counters)} add up. Any other column keeps one of its two values."
        return (
            "The table has no counter, so each column keeps one of its two values. If a column is a total, make it a "
            "counter before you answer, with: crdtsync hub init FILE --counters TABLE.COLUMN"
        )

    def _shown(self, name: str, value: Any) -> str:
        return f"its {name}" if name in self._fields.personal else f"{name} {key_text(value)[:VALUE_LENGTH_MAX]!r}"


def take_answers(store: State) -> None:
    """Remember what persons have answered since the last call.  Hold the pipeline's lock."""
    for id, answer in all_answers(store).items():
        if not answer.side and store.rows.get(state.OPEN_CONFLICTS + id) is None:
            if side := flow_conflicts.winner_of(store, id):
                row = store.rows.get(state.CLOSED_CONFLICTS + id)
                given = {"side": side, "by": row["by"], "reason": row["reason"], "time": row["closed"]}
                store.rows.put(ANSWERS + id, msgspec.structs.replace(answer, **given))
            else:
                store.rows.delete(ANSWERS + id)


def end_others(store: State, asked: Container[str], untouched: Container[str]) -> None:
    """End the questions that were not `asked` again, and the answers about single pairs, which have been carried out.

    Those of the `untouched` entities stay.  Hold the pipeline's lock.
    """
    for id, answer in all_answers(store).items():
        if id not in asked and answer.entity not in untouched and not (answer.side and answer.is_about_table):
            flow_conflicts.lapse(store, id, "The two rows are no longer in each other's way.")
            store.rows.delete(ANSWERS + id)
