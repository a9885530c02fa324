"""Counts the concurrent edits of each column, and keeps the amounts that a number has lost to them.

If the latest edit wins, a merge changes a number by less or more than its systems have.  The difference is the lost
amount.  It is stored in the batch of the record, so the value and the amount always add up to what a counter would
have.  Amounts are kept only while the column may still turn out to be a counter, in one row for each such record.
"""

from __future__ import annotations

import math
from decimal import Decimal
from typing import Any

from crdtsync.hub.config.counters import answer_for, is_reference, may_be_counter
from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.column_names import suggests_counter
from crdtsync.hub.mapping.sameness import same
from crdtsync.hub.records.record import Record, Step
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.lost_time import RESTORED
from crdtsync.hub.spec import STORE, Field, HubConfig
from crdtsync.hub.stages.merge import counter_questions
from crdtsync.hub.stages.merge.candidates import Editor, candidates_of
from crdtsync.hub.stages.merge.conflicts import Conflicts
from crdtsync.hub.stages.merge.policies import RESOLUTION, Candidate
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import is_dated, moved, total
from crdtsync.hub.store.links.marks import Basis

LOST = state.ROOT + "lost/"  # + entity/key: by field, the amount that its value lacks
COUNTS = state.ROOT + "concurrent/"  # + entity: by field, the number of merges that have met concurrent edits
COLUMNS_MAX = 2000  # that are counted for one entity.  Records without a schema can have any number of names


def is_number(value: Any) -> bool:
    return type(value) is int or (type(value) in (float, Decimal) and math.isfinite(value))


def amounts_key(entity: str, key: str) -> str:
    return f"{LOST}{entity}/{key}"


def lost_amounts(work: Work, record: Record) -> dict[str, Any]:
    key = amounts_key(record.entity, record.key)
    return dict((record.rows[key] if key in record.rows else work.get(key)) or {})


def set_lost_amounts(record: Record, amounts: dict[str, Any]) -> None:
    amounts = {name: each for name, each in amounts.items() if each}
    record.rows[amounts_key(record.entity, record.key)] = amounts or None
    if amounts != record.merged.lost:
        record.merged.lost, record.merged_changed = amounts, True


class LostUpdates:
    """It follows the merges of one entity."""

    def __init__(self, config: HubConfig, entity: str, readers: list[Route], conflicts: Conflicts) -> None:
        self._config, self._entity, self._conflicts = config, config.entities[entity], conflicts
        self._two_way = {route.flow.link: route for route in readers if route.two_way}
        self._has_whole_logs = not any(route.rules.history for route in readers)

    def note(
        self, work: Work, record: Record, editors: list[Editor], before: dict[str, Any], *, lacks_steps: bool
    ) -> None:
        """Call it after a merge, with the values that the record had `before`."""
        merged, cause = record.merged, record.cause
        if self._two_way and self._has_whole_logs:
            for name in before if lacks_steps else cause.steps:
                if name not in cause.resolved and is_number(value := before.get(name)):
                    self._note_number(work, record, editors, name, value, lacks_steps)
            # A deletion and a person's value both replace all changes so far.
            ended = before if not merged.exists else cause.resolved if cause.system == RESOLUTION else ()
            if ended and (amounts := lost_amounts(work, record)):
                set_lost_amounts(record, amounts | dict.fromkeys(ended))
        if record.contested:
            self._count(work, record.contested)
        cause.steps, cause.totals, record.contested = {}, {}, []

    def _note_number(
        self, work: Work, record: Record, editors: list[Editor], name: str, before: Any, lacks_steps: bool
    ) -> None:
        spec, amount = self._entity.fields.get(name, Field()), None
        if spec.merge != "lww" or spec.review_above is not None:
            return
        if name in record.cause.totals and is_number(value := record.merged.values.get(name)):
            amount, lacks_steps = moved(0, value, record.cause.totals[name]), False
        elif not lacks_steps:
            amount = self._lost_amount(record, name, before)
        if not (lacks_steps or amount):
            return
        candidates = candidates_of(record.merged, editors, name)
        if len(candidates) < 2 or not all(_is_first_hand(work, editors, name, one) for one in candidates[-2:]):
            return
        if amount is None and not (name in record.cause.forked or _overlap(*candidates[-2:])):
            return
        is_one_edit = _is_one_edit(name, *candidates[-2:])
        if not (is_one_edit or record.merged.held(name)):
            self._conflicts.log(record, name, spec, candidates, candidates[-1])
        route = next((self._two_way[one.link] for one in candidates[-2:] if one.link in self._two_way), None)
        is_lost = amount or name in record.contested or name in record.cause.forked
        if route and is_lost and may_be_counter(self._config, record.entity, name):
            self._keep(work, record, route, name, amount, asks=not is_one_edit)

    def _lost_amount(self, record: Record, name: str, before: Any) -> Any:
        """Return None unless each edit in the unit has changed a number, in a system that also gets the field."""
        steps = record.cause.steps[name]
        if not all(step.is_certain and self._is_written(step, name) for step in steps):
            return None
        added = [before, *(step.new for step in steps)]
        taken = [record.merged.values.get(name), *(self._old(record, name, step, before) for step in steps)]
        if not all(map(is_number, added + taken)):
            return None
        return total([*added, *(moved(0, each, 0) for each in taken)])  # a plain minus would round a long decimal

    def _is_written(self, step: Step, name: str) -> bool:
        route = self._two_way.get(step.link)
        return step.link == STORE if route is None else name not in route.flow.read_only

    def _old(self, record: Record, name: str, step: Step, before: Any) -> Any:
        """A system that had only rounded the record's value has missed no change."""
        if step.link == STORE:
            return before
        written = record.links[self._two_way[step.link].link_prefix].written.get(name)
        is_own_form = written is not None and (written.value, written.stored) == (before, step.old)
        return before if is_own_form or same(step.old, before) else step.old

    def _keep(self, work: Work, record: Record, route: Route, name: str, amount: Any, *, asks: bool) -> None:
        """Amounts are also lost between the answer yes and the reload that follows it."""
        if is_reference(work.state, record.entity, name):
            return
        answer = answer_for(work.state, record.entity, name)
        if answer is None and asks:
            counter_questions.ask(work, route.flow, name, has_amount=amount is not None)
        if amount and answer is not False:
            amounts = lost_amounts(work, record)
            set_lost_amounts(record, amounts | {name: total([amounts.get(name, 0), amount])})

    def _count(self, work: Work, names: list[str]) -> None:
        key = COUNTS + self._entity.name
        counts = work.late[key] = work.get(key) or {}
        for name in names:
            if name in counts or len(counts) < COLUMNS_MAX:
                counts[name] = counts.get(name, 0) + 1


def _is_first_hand(work: Work, editors: list[Editor], name: str, edit: Candidate) -> bool:
    """Return whether an edit is a change of its own, which cannot have reached the record in another way too.

    A hub that has lost its state meets a forgotten delivery twice: as the original, and as an echo in another system.
    The number changes only once, and the other time would pass for a lost update.
    """
    mark = next((each.marks.get(name) for each in editors if each.link == edit.link), None)
    is_reported = mark is None or mark.time != edit.time or mark.basis is Basis.REPORTED
    return is_reported and is_dated(edit.time) and edit.time > (work.cached(RESTORED) or 0)


def _is_one_edit(name: str, rival: Candidate, last: Candidate) -> bool:
    """Return whether two systems seem to have entered the same new value, such as a price, so that nothing is lost.

    Two equal sales look just like that.  So the amount is kept, and comes back if the column proves to be a counter.
    """
    step = moved(0, last.old, last.value) if is_number(last.old) and is_number(last.value) else 0
    return same(rival.value, last.value) and not suggests_counter(name, has_moved_by_one=abs(step) == 1)


def _overlap(rival: Candidate, last: Candidate) -> bool:
    """Return whether two changes of a number were concurrent, even if they had the same result."""
    is_unseen = rival.time > last.after and not same(last.old, rival.value)
    return is_unseen and all(map(is_number, (rival.old, rival.value, last.old, last.value)))
