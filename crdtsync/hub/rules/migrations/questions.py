"""Asks a person whether a table or a column was renamed, where the database cannot tell.

The doubts of one migration are one question.  A person who agrees with only some of them can have it split.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.rules.migrations.changes import Doubt
from crdtsync.hub.rules.migrations.holds import Question
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

ONE_BY_ONE = "one-by-one"  # a side


def doubt_of(question: Question) -> Doubt:
    return Doubt(question.table, question.column, question.name)


def is_open(store: State, question: Question) -> bool:
    return store.rows.get(state.OPEN_CONFLICTS + question.id) is not None


def answers_to(store: State, system: str, questions: Sequence[Question]) -> dict[Doubt, bool]:
    winners = ((each, flow_conflicts.winner_of(store, each.id)) for each in questions)
    return {
        doubt_of(each): side == system and each.is_proposed for each, side in winners if side not in ("", ONE_BY_ONE)
    }


def ask(store: State, asked: Sequence[Question], doubts: Mapping[Doubt, Flow]) -> list[Question]:
    """Open a conflict for the new doubts, and close those whose doubts have gone.  Returns the questions to keep."""
    kept, tables = list[Question](), {doubt.table for doubt in doubts}
    for question in (each for each in asked if doubt_of(each) not in doubts):
        flow_conflicts.lapse(store, question.id, "The table has changed again.")
    for question in (each for each in asked if each.table in tables):
        doubt, side = doubt_of(question), flow_conflicts.winner_of(store, question.id)
        if side == ONE_BY_ONE:
            kept += _open(store, [doubt], doubts[doubt]) if doubt in doubts else []
        elif side or is_open(store, question):
            kept.append(question)
    known = set(map(doubt_of, kept))
    new = [each for each in doubts if each not in known]
    return kept + (_open(store, new, doubts[new[0]]) if new else [])


def _open(store: State, doubts: Sequence[Doubt], flow: Flow) -> list[Question]:
    """Of several doubts about one new name, the first is the most likely."""
    by_new_name = grouped(doubts, lambda each: f"{each.column and each.table}/{each.name}")
    proposed = [first for first, *_ in by_new_name.values()]
    changes = " ".join(_change(each, flow.system) for each in doubts)
    id = flow_conflicts.open_conflict(
        store,
        flow,
        "rename",
        f"{changes} The hub cannot tell whether that is a rename.",
        follow=" ".join(f"{each.column or each.table} was renamed to {each.name}." for each in proposed),
        keep=" ".join(f"{each.column or each.table} was dropped, and {each.name} is new." for each in doubts),
        other_sides={ONE_BY_ONE: "Ask about each of them."} if len(doubts) > 1 else None,
    )
    return [Question(*each, id, each in proposed) for each in doubts]


def _change(doubt: Doubt, system: str) -> str:
    if doubt.column:
        return f"The table {doubt.table} of {system} has lost the column {doubt.column} and gained {doubt.name}."
    return f"{system} has lost the table {doubt.table} and gained {doubt.name}."
