"""Asks a person whether a table or a column was renamed, where the database cannot tell, or about an emptied column.

The doubts of one migration are one question, so they are gathered until the migration has ended.  The question also
covers what the copies would ask about, and neither answer about a name loses data.  A person who agrees with only
a part of it can have it split.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.rules.migrations.changes import Doubt
from crdtsync.hub.rules.migrations.holds import Holds, Loss, Question
from crdtsync.hub.rules.migrations.losses import described
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

ONE_BY_ONE = "one-by-one"  # a side
QUIET_SECONDS = 3.0  # without a change, after which a migration counts as ended
PATIENCE_SECONDS = 60.0  # after which the hub asks although it has not
LOSSES_MAX = 1000  # that are stored.  A copy asks about any others by itself


class News(NamedTuple):
    """It is what one look at a system has found."""

    doubts: Mapping[Doubt, Flow]
    has_changes: bool
    losses: Sequence[Loss]  # by those changes
    possible_losses: Sequence[Loss]  # of the tables with doubts, after either answer
    missing: Collection[str]  # the entities whose tables are gone


def end_of_migration(holds: Holds) -> float:
    return min(holds.changed_at + QUIET_SECONDS, holds.began_at + PATIENCE_SECONDS)


def is_gathering(holds: Holds, now: float) -> bool:
    """Return whether the latest migration may yet get a question."""
    return now < end_of_migration(holds) or any(not each.id for each in holds.questions)


def doubt_of(question: Question) -> Doubt:
    return Doubt(question.table, question.column, question.name)


def is_open(store: State, question: Question) -> bool:
    return store.rows.get(state.OPEN_CONFLICTS + question.id) is not None


def answers_to(store: State, system: str, questions: Sequence[Question]) -> dict[Doubt, bool]:
    winners = ((each, flow_conflicts.winner_of(store, each.id)) for each in questions)
    return {
        doubt_of(each): side == system and each.is_proposed for each, side in winners if side not in ("", ONE_BY_ONE)
    }


def ask(store: State, holds: Holds, news: News) -> Holds:
    """Return the holds with their present questions.  The new doubts get a conflict once their migration has ended."""
    now, doubts = store.clock.time(), news.doubts
    kept = still_asked(store, holds.questions, doubts)
    losses = _with_answers(store, holds, news, keeps_uncovered=is_gathering(holds, now))
    if news.has_changes or doubts.keys() - set(map(doubt_of, holds.questions)):
        holds = replace(holds, began_at=holds.began_at if is_gathering(holds, now) else now, changed_at=now)
    known = set(map(doubt_of, kept))
    new = [each for each in doubts if each not in known]
    if new and now >= end_of_migration(holds):
        entities = {doubts[each].entity for each in new}
        covered = [each for each in losses if not each.conflict]
        covered = [each for each in covered if each.topic != "table" or each.entity in news.missing]
        covered = _latest([*covered, *(each for each in news.possible_losses if each.entity in entities)])
        kept += _open(store, new, doubts[new[0]], covered)
        losses = _latest([*losses, *(replace(each, conflict=kept[-1].id) for each in covered)])
    else:
        kept += [Question(*each, "") for each in new]
    return replace(holds, questions=kept, losses=losses[-LOSSES_MAX:])


def still_asked(store: State, questions: Sequence[Question], doubts: Mapping[Doubt, Flow]) -> list[Question]:
    """Close the conflicts whose doubts have gone, and split those that a person wants split."""
    asked = [each for each in questions if each.id]
    kept, tables = list[Question](), {doubt.table for doubt in doubts}
    for question in (each for each in asked if doubt_of(each) not in doubts):
        flow_conflicts.lapse(store, question.id, "The table has changed again.")
    for question in (each for each in asked if each.table in tables):
        doubt, side = doubt_of(question), flow_conflicts.winner_of(store, question.id)
        if side == ONE_BY_ONE:
            kept += _open(store, [doubt], doubts[doubt], []) if doubt in doubts else []
        elif side or is_open(store, question):
            kept.append(question)
    return kept


def _with_answers(store: State, holds: Holds, news: News, *, keeps_uncovered: bool) -> list[Loss]:
    """Return the earlier losses with their answers, and the new ones.  An answer does not cover a later change."""
    losses, held = list[Loss](), {each.table for each in holds.questions}
    for loss in (each for each in holds.losses if each.conflict or keeps_uncovered):
        closed = store.rows.get(state.CLOSED_CONFLICTS + loss.conflict) if loss.is_followed is None else None
        if closed is None:
            losses.append(loss)
        elif closed["winner"] not in ("", ONE_BY_ONE):
            losses.append(replace(loss, is_followed=closed["winner"] == closed["sides"][0]["system"]))
        elif not closed["winner"] and loss.table not in held:  # the question that replaces a lapsed one covers it
            losses.append(replace(loss, conflict=""))
    asked = {each.id for each in holds.questions}  # the changes of their tables show only after the answer
    covered = {each.subject for each in losses if each.conflict in asked}
    return _latest([*losses, *(each for each in news.losses if each.subject not in covered)])


def _latest(losses: Sequence[Loss]) -> list[Loss]:
    return list({each.subject: each for each in losses}.values())


def _open(store: State, doubts: Sequence[Doubt], flow: Flow, losses: Sequence[Loss]) -> list[Question]:
    """Open the question about these doubts.  Among several about one new name, the first is the most likely."""
    emptied, renames = [e for e in doubts if e.is_of_values], [e for e in doubts if not e.is_of_values]
    by_new_name = grouped(renames, lambda each: f"{each.column and each.table}/{each.name}")
    proposed = [first for first, *_ in by_new_name.values()]
    reason = [_change(each, flow.system) for each in renames]
    reason += ["The hub cannot tell whether that is a rename."] if renames else []
    follow = [f"{each.column or each.table} was renamed to {each.name}." for each in proposed]
    keep = [f"{each.column or each.table} was dropped, and {each.name} is new." for each in renames]
    for each in emptied:
        place = f"{each.column} of {each.table}"
        reason.append(f"The column {place} has lost its values in {flow.system}, as if it was dropped and added again.")
        follow.append(f"Empty {place} in all other systems too.")
        keep.append(f"Give {place} its values again in {flow.system}.")
    renamed = {(each.table, each.column) for each in proposed}
    if others := [each for each in losses if each.topic == "type" or (each.table, each.column) not in renamed]:
        reason.append(f"The migration has also {', and '.join(map(described, others))}.")
        follow.append("A copy that would ask about the rest follows it, and first saves what it loses.")
    if losses:
        keep.append("A copy that would ask keeps what was dropped for good, and saves what a new type loses.")
    id = flow_conflicts.open_conflict(
        store,
        flow,
        "rename" if renames else flow_conflicts.LOSSY,
        " ".join(reason),
        follow=" ".join(follow),
        keep=" ".join(keep),
        other_sides={ONE_BY_ONE: "Ask about each of them."} if len(doubts) > 1 or losses else None,
    )
    return [Question(*each, id, each in proposed + emptied) for each in doubts]


def _change(doubt: Doubt, system: str) -> str:
    if doubt.column:
        return f"The table {doubt.table} of {system} has lost the column {doubt.column} and gained {doubt.name}."
    return f"{system} has lost the table {doubt.table} and gained {doubt.name}."
