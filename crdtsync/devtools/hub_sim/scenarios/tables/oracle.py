"""Judges a run by what the applications did.

Each excuse stands for a limit in docs/limits.md, or for an open fault in docs/evaluate/maturity.md.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from crdtsync.devtools.hub_sim.scenarios.tables.history import Row, Step, present_rows, steps_by_tag
from crdtsync.devtools.hub_sim.scenarios.tables.layout import NOTE, REFERENCE, Layout
from crdtsync.devtools.hub_sim.systems import Database
from crdtsync.devtools.hub_sim.violation import Violation
from crdtsync.devtools.hub_sim.world import World

UNREAD_SECONDS = 3  # for which a change may have waited in its log when the hub was backed up, as after an outage


@dataclass
class Decisions:
    """When the operator has given up other edits."""

    deletions: dict[str, float] = field(default_factory=dict)  # by tag: of the record
    restores: dict[str, float] = field(default_factory=dict)  # by system: against what it has after its restore
    fields: dict[tuple[str, str], float] = field(default_factory=dict)  # by tag and column: with a held row's answer


class Oracle:
    """For the end of a run, when all systems agree."""

    def __init__(
        self,
        layout: Layout,
        databases: Mapping[str, Database],
        agreed: Mapping[str, list[Row]],
        world: World,
        decisions: Decisions,
    ) -> None:
        self._layout, self._agreed, self._count, self._decisions = layout, agreed, world.count, decisions
        self._hub_restores = [fault for fault in world.node_faults if fault.kind == "hub restore"]
        self._sources = layout.systems("in", "both")
        self.steps = steps_by_tag(databases)
        steps = (step for some in self.steps.values() for step in some)
        gaps = (each.by == "accident" or each.is_undone or each.missed_at is not None for each in steps)
        self._has_gaps = bool(self._hub_restores) or any(gaps)
        self.rows = {name: present_rows(database, layout.tables) for name, database in databases.items()}

    def writes(self, tag: str) -> list[Step]:
        """The applications' writes that the hub has to pass on."""
        return [step for step in self.steps[tag] if step.by == "application" and step.system in self._sources]

    def _is_forgotten(self, step: Step) -> bool:
        """Whether the backup from which the hub was restored may lack it, and the database's log too."""
        return any(fault.start - UNREAD_SECONDS < step.time < fault.end for fault in self._hub_restores)

    def _excuses(self, limit: str, applies: object) -> bool:
        """A campaign reports how often each limit was needed."""
        if applies:
            self._count(f"excused: {limit}")
        return bool(applies)

    def check_row(self, tag: str) -> None:
        """Raises Violation."""
        self._check_not_doubled(tag)
        self._check_deletions(tag)
        self._check_existence(tag)
        if rows := self._agreed.get(tag):
            for column in self._layout.columns(rows[0]["table"]):
                self._check_value(tag, column, rows[0][column])

    # -- rows

    def _check_not_doubled(self, tag: str) -> None:
        """Not even for a moment."""
        copies = dict.fromkeys(self.rows, 0)
        steps = self.steps[tag]
        for step, following in zip(steps, [*steps[1:], None], strict=True):
            copies[step.system] += (step.after is not None) - (step.before is not None)
            is_committed = following is None or following.change.transaction != step.change.transaction
            if is_committed and copies[step.system] > 1:
                raise Violation(f"doubled: {tag} exists twice in {step}")

    def _deletions(self, tag: str) -> list[Step]:
        return [step for step in self.writes(tag) if step.after is None and step.change.cause != "truncate"]

    def _may_go(self, tag: str, time: float = float("inf")) -> bool:
        """Whether somebody had deleted a row by that time, or a fault had left the hub no way to keep it."""
        steps = [step for step in self.steps[tag] if step.time <= time]
        if any(step.time <= time for step in self._deletions(tag)) or self._decisions.deletions.get(tag, time) < time:
            return True
        removals = [step for step in steps if step.after is None and step.change.cause == "cascade"]
        accidents = [step for step in steps if step.after is None and step.by == "accident"]
        was_copied = any(step.by == "hub" and step.after and not step.is_undone for step in steps)
        directions = {self._layout.directions[step.system] for step in accidents}
        is_taken_back = "in" in directions or ("both" in directions and not was_copied)
        return self._excuses("a restore took a write back", is_taken_back) or self._excuses(
            "a cascade took a new child", self._has_gaps and any(map(self._was_unseen, removals))
        )

    def _was_unseen(self, cascade: Step) -> bool:
        """Around a restore or a lost log, a cascade may remove a child that another database has given the parent.

        So the database that deleted the parent had not got that change.  One that has moved the child away had.
        """
        parent = (cascade.before or {})[REFERENCE]
        given = [step for step in self.writes(cascade.tag) if step.time < cascade.time and step.alters(REFERENCE)]
        since = max((step.time for step in given if _value_of(step, REFERENCE) == parent), default=cascade.time)
        deletions = [step for step in self._deletions(parent) if step.time <= cascade.time]
        for deletion in deletions:
            there = [step for step in self.steps[cascade.tag] if step.system == deletion.system and not step.is_undone]
            if not any(since <= step.time <= deletion.time and _value_of(step, REFERENCE) == parent for step in there):
                return True
        # If the same cascade took the parent, then no deletion of that parent in another database was its cause.
        together = (step for step in self.steps[parent] if step.change.transaction == cascade.change.transaction)
        if any(self._was_unseen(step) for step in together if step.after is None and step.change.cause == "cascade"):
            return True
        return not deletions and self._may_go(parent, cascade.time)

    def _check_deletions(self, tag: str) -> None:
        for step in self.steps[tag]:
            if step.by == "hub" and step.after is None:
                if not self._may_go(tag, step.time):
                    raise Violation(f"destroyed: the hub has removed {tag} from {step}, which nobody had deleted")
                self._count("row deleted by the hub")

    def _check_existence(self, tag: str) -> None:
        if tag not in self._agreed and not self._may_go(tag):
            raise Violation(f"lost row: {tag} is gone, although nobody has deleted it")
        for deletion in self._deletions(tag) if tag in self._agreed else ():
            if not self._may_return(tag, deletion):
                raise Violation(f"returned: {tag} exists, although it was deleted in {deletion}")

    def _may_return(self, tag: str, deletion: Step) -> bool:
        by_hub = [step for step in self.steps[tag] if step.by == "hub"]
        has_spread = any(step.after is None and step.time > deletion.time for step in by_hub)
        copies = [step for step in by_hub if step.before is None]
        # A restored hub has forgotten that it copied the row.  With local ids, it must have forgotten the deletion too.
        is_forgotten = any(map(self._is_forgotten, copies)) and (
            not self._layout.local_ids or self._is_forgotten(deletion)
        )
        return (
            self._excuses("a restore took a write back", self._was_taken_back(deletion, has_spread))
            or self._excuses("a write waited with the reverted rows", self._waited_with_reverted_rows(deletion))
            or self._excuses("a restored hub forgot its copy of a row", is_forgotten)
        )

    def _was_taken_back(self, write: Step, has_spread: bool) -> bool:
        """A restore has undone it before any other system had it, or in a source that the operator follows."""
        return write.is_undone and (not has_spread or self._layout.directions[write.system] == "in")

    def _waited_with_reverted_rows(self, write: Step) -> bool:
        """It is "between its restore and the hub's next connection", and the operator has chosen the hub's side."""
        is_unlogged = write.missed_at is not None and write.time < self._decisions.restores.get(write.system, 0)
        return is_unlogged and not write.is_undone

    # -- values

    def _check_value(self, tag: str, column: str, value: Any) -> None:
        edits = [step for step in self.writes(tag) if step.alters(column)]
        if len({edit.system for edit in edits}) > 1:
            self._count("field edited in several systems")
        if value == _value_of(edits[-1], column):
            return
        formers = self._edits_of_former_rows(tag, column, edits)
        if self._excuses("a key was used again", any(value == _value_of(edit, column) for edit in formers)):
            return
        for edit in reversed(edits):
            if value == _value_of(edit, column):
                return
            if not self._may_be_gone(edit, column):
                last = f"{_value_of(edit, column)!r} in {edit}"
                raise Violation(f"lost edit: {column} of {tag} is {value!r}, but a later edit was {last}")
        raise Violation(f"invented: nobody has given {tag} the {column} {value!r}")

    def _edits_of_former_rows(self, tag: str, column: str, edits: list[Step]) -> Iterator[Step]:
        """A row that "is inserted under the key of a deleted one" is the same record.

        It gets an edit that another system has made of the former row meanwhile, if that is the latest.
        """
        insertion = self.writes(tag)[0]
        places = {_place(step) for step in self.writes(tag) if step.change.transaction == insertion.change.transaction}
        for former in self.steps if not self._layout.local_ids else ():
            deletion = next((step for step in self.writes(former) if step.after is None), None)
            if deletion and deletion.time <= insertion.time and _place(deletion) in places:
                yield from (step for step in self.writes(former) if step.alters(column) and step.time > edits[-1].time)
                yield from self._edits_of_former_rows(former, column, edits) if former != tag else ()

    def _may_be_gone(self, edit: Step, column: str) -> bool:
        """Whether an edit may have given way to an earlier one."""
        tag = edit.tag
        later = [step for step in self.steps[tag] if step.time > edit.time]
        following = [step for step in later if step.alters(column)]
        has_spread = any(step.system != edit.system and _is_same(step, edit, column) for step in following)
        # "The row returns with only the values of the row that was left."
        is_deleted = any(step.system == edit.system and step.after is None and step.by != "accident" for step in later)
        return (
            self._excuses("a restore took a write back", self._was_taken_back(edit, has_spread))
            or self._excuses("a write waited with the reverted rows", self._waited_with_reverted_rows(edit))
            or self._excuses("no answer had all edits", edit.time < self._decisions.fields.get((tag, column), 0))
            or self._excuses("a row returned without an edit of its deleted copy", is_deleted and self._deletions(tag))
        )

    # -- the columns that only a copy has

    def check_notes(self, tag: str) -> None:
        """A note stays with its row, which therefore must never be replaced or mixed up with another."""
        for system, rows in self.rows.items():
            if tag not in rows or not self._layout.has_notes(system):
                continue
            note = None
            for step in (step for step in self.steps[tag] if step.system == system):
                if step.after is None and (step.by != "hub" or self._may_go(tag, step.time)):
                    note = None
                elif step.after and step.by != "hub" and step.alters(NOTE):
                    note = step.after[NOTE]
            if note is not None and rows[tag][0][NOTE] != note:
                raise Violation(f"lost note: {tag} in {system} has {rows[tag][0][NOTE]!r} in place of {note!r}")


def _value_of(step: Step, column: str) -> Any:
    row: Row = step.after or {}
    return row.get(column)


def _place(step: Step) -> tuple[str, Any]:
    return step.change.table, (step.after or step.before or {})["id"]


def _is_same(one: Step, other: Step, column: str) -> bool:
    return bool(_value_of(one, column) == _value_of(other, column))
