"""Asks a person whether a table or a column was renamed, where the database cannot tell."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.rules.migrations.changes import Doubt
from crdtsync.hub.rules.migrations.holds import Question
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State


def doubt_of(question: Question) -> Doubt:
    return Doubt(question.table, question.column, question.name)


def is_open(store: State, question: Question) -> bool:
    return store.rows.get(state.OPEN_CONFLICTS + question.id) is not None


def answers_to(store: State, system: str, questions: Sequence[Question]) -> dict[Doubt, bool]:
    winners = {doubt_of(each): flow_conflicts.winner_of(store, each.id) for each in questions}
    return {doubt: winner == system for doubt, winner in winners.items() if winner}


def ask(store: State, asked: Sequence[Question], doubts: Mapping[Doubt, Flow]) -> list[Question]:
    """Open a conflict for each new doubt, and close those whose doubts have gone.  Returns the questions to keep."""
    kept, tables = [], {doubt.table for doubt in doubts}
    for question in asked:
        if is_open(store, question) and doubt_of(question) not in doubts:
            flow_conflicts.lapse(store, question.id, "The table has changed again.")
        elif question.table in tables and (is_open(store, question) or flow_conflicts.winner_of(store, question.id)):
            kept.append(question)
    known = set(map(doubt_of, kept))
    return kept + [Question(*each, _open(store, each, flow)) for each, flow in doubts.items() if each not in known]


def _open(store: State, doubt: Doubt, flow: Flow) -> str:
    kind, old = ("column", doubt.column) if doubt.column else ("table", doubt.table)
    place = f"The table {doubt.table} of {flow.system}" if doubt.column else flow.system
    return flow_conflicts.open_conflict(
        store,
        flow,
        "rename",
        f"{place} has lost the {kind} {old} and gained {doubt.name}. The hub cannot tell whether that is a rename.",
        follow=f"{old} was renamed to {doubt.name}.",
        keep=f"{old} was dropped, and {doubt.name} is new.",
    )
