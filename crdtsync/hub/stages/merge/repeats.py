"""Conflicts of the kind `repeat`: two systems may have moved a counter for the same reason; see `twins.py`.

Both moves count until a person answers, and nothing waits for that.  Each side has a `correction`, which its answer
adds to the total, so it keeps every later change.  A side's `value` is therefore computed when it is shown.
What a row that was created anew has added depends on the order of the merges, so its sides have a `total` instead.

No log tells two stock-takes from two sales that are bare updates.  Such a pair raises a question only if it is unusual
for its column; see `_is_usual`.  Otherwise its conflict is closed from the start, and the status has a note.
"""

from __future__ import annotations

import logging
from collections import Counter
from typing import Any

from crdtsync.hub.connectors import connector_class
from crdtsync.hub.records.merged import ConflictMark
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.spec import Field, HubConfig
from crdtsync.hub.stages.merge import level_conflicts
from crdtsync.hub.stages.merge.conflicts import Conflicts
from crdtsync.hub.stages.merge.corrections import correct
from crdtsync.hub.stages.merge.policies import RESOLUTION
from crdtsync.hub.stages.merge.twins import Made, Pair
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EXISTS, moved, total
from crdtsync.hub.store.logs.counter_log import ABSENT, ACCEPTED, NOTED, RECEIPTS, Manner, Move

log = logging.getLogger("crdtsync.hub")

KIND = "repeat"
BOTH, ONCE = "both", "once"
ALWAYS = "The hub no longer asks when several systems give this counter the same number, or replace its row."
UNUSUAL = 10  # times the units of a sale, which are 1 until a person has answered about larger ones
TAKEN_FOR_SALES = "The hub has taken them for two sales. If they were one stock-take, correct the counter at one site."
RENAMES_MAX = 10  # that are followed from the key under which a move was made

Row = dict[str, Any]


def contested_counters(config: HubConfig) -> dict[str, frozenset[str]]:
    """Return by entity the counters that several databases change.  A partition sees only parts of transactions."""
    readers = (flow for flow in config.flows if flow.inbound and not flow.dry_run and config.two_way(flow))
    logs = Counter(
        flow.entity for flow in readers if connector_class(config.systems[flow.system].type).marks_own_writes
    )
    entities = (name for name, count in logs.items() if count > 1 and config.partition is None)
    fields = {name: config.entities[name].fields.items() for name in entities}
    counters = {name: frozenset(field for field, spec in some if spec.merge == "sum") for name, some in fields.items()}
    return {name: some for name, some in counters.items() if some}


def column_of(row: Row) -> str:
    return f"{row['entity']}.{row['field']}"


def effect_of(answer: Row) -> str:
    """Return what a row of `ACCEPTED` means."""
    if "units" not in answer:
        return ALWAYS
    return f"The hub takes equal updates of this counter by less than {UNUSUAL * answer['units']:,.0f} for two sales."


def with_totals(row: Row, present: Any) -> Row:
    """Return a conflict whose sides have the totals that they would lead to now."""
    totals = [side["total"] if "total" in side else total([present, side["correction"]]) for side in row["sides"]]
    sides = [side | {"value": value} for side, value in zip(row["sides"], totals, strict=True)]
    return row | {"value": present, "sides": sides}


class Repeats:
    """Opens and closes the conflicts about the counters of one entity, whose `fields` are given."""

    def __init__(self, fields: dict[str, Field], conflicts: Conflicts) -> None:
        self._fields, self._conflicts = fields, conflicts

    def ask(self, work: Work, pair: Pair) -> None:
        """Open the conflict about two moves, unless that has been done or they no longer count."""
        one, other = sorted((pair.first, pair.second), key=lambda each: each.system)
        move, name = one.move, one.move.field
        id = state.digest(KIND, move.entity, move.key, name, [(e.system, e.move.version) for e in (one, other)])[:12]
        record = _record_of(work, move)
        if not record.merged.exists or min(move.time, other.move.time) <= record.merged.deleted_at:
            return
        counted = record.merged.conflicts.get(_total_slot(name))
        if counted is not None and max(move.time, other.move.time) <= (counted.since or 0):
            return
        if any(work.get(prefix + id) for prefix in (state.OPEN_CONFLICTS, state.CLOSED_CONFLICTS)):
            return
        answer = work.cached(f"{ACCEPTED}{move.entity}.{name}")
        if pair.common is None and answer and "units" not in answer:
            return
        is_usual = _is_usual(work, pair, answer)
        cause = _cause(record, pair._replace(first=one, second=other), is_usual=is_usual)
        row = level_conflicts.new_row(record, one.system, name, self._fields[name], 0, 0, cause, id)
        sides = [{"system": side, "time": row["time"], **effect} for side, effect in _effects(one, other).items()]
        row |= {"kind": KIND, "policy": "sum", "sides": sides, "always": "" if pair.common else ALWAYS}
        row = with_totals(row, record.merged.values.get(name)) | {"units": pair.units}
        if is_usual:
            work.late[state.CLOSED_CONFLICTS + id] = level_conflicts.decided(row, by_system=True)
            work.late[NOTED + column_of(row)] = {"time": row["time"], "cause": cause}
        else:
            self._conflicts.add(record, _slot(row), row, row["time"])
            log.warning("%s See: crdtsync hub conflicts show %s", cause, id)

    def choose(self, work: Work, record: Record, row: Row, side: str, by: str, reason: str) -> None:
        """Carry out the choice of a side.  Merge the record afterwards."""
        name, now = row["field"], work.clock.time()
        row = with_totals(row, record.merged.values.get(name))
        chosen = next(each for each in row["sides"] if each["system"] == side)
        if chosen["value"] != row["value"] and self._is_counter(name):
            correct(record, name, row["value"], chosen["value"], now, seen=record.merged.time_of(name))
            record.cause.system, record.cause.time, record.cause.correlation = RESOLUTION, now, f"conflict-{row['id']}"
            record.cause.resolved.append(name)
        self._close(record, row | {"winner": side}, "resolved", chosen["value"], by, reason)

    def settle(self, record: Record, name: str, value: Any, answered: str, by: str, reason: str) -> None:
        """Close a counter's conflicts, since a person has given its total in the conflict with the id `answered`.

        Earlier moves raise no further one, since its answer would change that total.
        """
        if self._is_counter(name):
            record.merged.conflicts[_total_slot(name)] = ConflictMark("", "", record.clock.time())
            record.merged_changed = True
        slots = [slot for slot, mark in record.merged.conflicts.items() if mark.kind == KIND]
        for row in filter(None, (self._conflicts.open_row(record, slot) for slot in slots)):
            if row["id"] == answered:
                self._close(record, row, "resolved", value, by, reason)
            elif row["field"] == name:
                self._close(record, row, "lapsed", value, "", f"The total was given in conflict {answered}.")

    def _is_counter(self, name: str) -> bool:
        return name in self._fields and self._fields[name].merge == "sum"

    def _close(self, record: Record, row: Row, status: str, value: Any, by: str, reason: str) -> None:
        """The mark goes too, or a busy record would collect one for each conflict."""
        outcome = {"status": status, "value": value, "closed": record.clock.time(), "by": by, "reason": reason}
        record.rows |= {state.OPEN_CONFLICTS + row["id"]: None, state.CLOSED_CONFLICTS + row["id"]: row | outcome}
        record.merged.conflicts.pop(_slot(row), None)
        record.merged_changed = True
        record.touch(())


def _is_usual(work: Work, pair: Pair, answer: Row | None) -> bool:
    """Return whether two bare updates are what the application's sales look like.  `answer` is about their column."""
    if not pair.units:
        return False
    if answer:
        return bool(pair.units < UNUSUAL * answer["units"])
    sides = pair.first, pair.second
    has_receipts = any(work.cached(f"{RECEIPTS}{each.move.entity}/{each.system}") for each in sides)
    return pair.units < UNUSUAL and not has_receipts


def _slot(row: Row) -> str:
    """Return the name of a conflict's mark.  A counter can have several, which follow its record and end with it."""
    return f"~{KIND}-{row['id']}"


def _total_slot(name: str) -> str:
    """Return the name of the mark that says when a person has last given a counter's total."""
    return f"~{KIND}-total-{name}"


def _record_of(work: Work, move: Move) -> Record:
    record = work.record(move.entity, move.key)
    for _ in range(RENAMES_MAX):
        if record.merged.moved is not None and not record.merged.exists:
            record = work.record(move.entity, record.merged.moved.key)
    return record


def _effects(one: Made, other: Made) -> dict[str, Row]:
    """Return by side what its answer does.  The first side is the one that `always` repeats."""
    effects: dict[str, Row] = {BOTH: {"correction": 0}}
    if Manner.RECREATED in (one.move.manner, other.move.manner):
        return effects | {each.system: {"total": each.move.new} for each in (one, other)}
    taken_back = {ONCE: one} if one.move.amount == other.move.amount else {one.system: other, other.system: one}
    return effects | {side: {"correction": moved(0, each.move.amount, 0)} for side, each in taken_back.items()}


def _cause(record: Record, pair: Pair, *, is_usual: bool) -> str:
    (one, other, common, units), counter = pair, f"{pair.first.move.field} of {record.name}"
    both = f"{one.system} and {other.system} have both"
    if common is not None:
        what = f"made the same change to {common.field} of"
        if common.field == EXISTS:
            what = "deleted" if common.new == ABSENT else "inserted"
        return (
            f"{both} {what} {common.entity}:{common.key}, and each has moved {counter} by {one.move.amount:+}. "
            f"If that was one event, it has counted twice, and the side {ONCE} corrects that."
        )
    if Manner.RECREATED in (one.move.manner, other.move.manner):
        return (
            f"{both} deleted {record.name} and inserted it again, {one.system} with the {one.move.field} "
            f"{one.move.new} and {other.system} with {other.move.new}. A system's side sets exactly that number, so "
            "give the true value instead if the counter has moved since."
        )
    steps = " and ".join(f"{each.system} from {each.move.old} to {each.move.new}" for each in (one, other))
    side = f"the side {ONCE}" if one.move.amount == other.move.amount else "the side of the system that is right"
    advice = (
        f"The hub has added up the two differences. If both meant to set the number, as in a stock-take, {side} "
        "corrects that."
    )
    lasting = f" After the side {BOTH}, the hub takes such changes of this column for two sales." if units else ""
    return f"{both} changed {counter} at the same time, {steps}. {TAKEN_FOR_SALES if is_usual else advice + lasting}"
