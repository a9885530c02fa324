"""What has happened to each row, according to the databases' journals.  Rows go by their tags."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from crdtsync.devtools.hub_sim.scenarios.tables.layout import PARENTS, REFERENCE
from crdtsync.devtools.hub_sim.systems import Change, Database

Row = dict[str, Any]


@dataclass(frozen=True)
class Step:
    """One change of one row in one database.  A reference holds the parent's tag."""

    system: str
    tag: str
    before: Row | None
    after: Row | None
    change: Change
    is_undone: bool  # a restore or a failover has taken it back
    missed_at: float | None  # when the database lost this part of its log, if the hub had not confirmed it by then

    @property
    def time(self) -> float:
        return self.change.time

    @property
    def by(self) -> str:
        return self.change.by

    def alters(self, column: str) -> bool:
        return self.after is not None and (self.before is None or self.before.get(column) != self.after.get(column))

    def __str__(self) -> str:
        return f"{self.system} at {self.time % 1000:.4f}"


def steps_by_tag(databases: Mapping[str, Database]) -> dict[str, list[Step]]:
    """In the order of their times."""
    steps = [step for name, database in databases.items() for step in _steps(name, database)]
    by_tag = defaultdict(list)
    for step in sorted(steps, key=lambda step: step.time):
        by_tag[step.tag].append(step)
    return by_tag


def _steps(system: str, database: Database) -> Iterator[Step]:
    tags: dict[tuple[str, int], str] = {}  # of the last row that has had a key

    def with_parent_tag(table: str, row: Row | None) -> Row | None:
        if row is None or table not in PARENTS:
            return row
        return row | {REFERENCE: tags.get((PARENTS[table], row[REFERENCE]))}

    for change in database.journal:
        if change.after is not None:
            tags[change.table, change.after["id"]] = change.after["tag"]
        before, after = with_parent_tag(change.table, change.before), with_parent_tag(change.table, change.after)
        fate = change, change.transaction in database.undone, database.missed.get(change.transaction)
        if before is not None and after is not None and before["tag"] != after["tag"]:  # another row has replaced it
            yield Step(system, before["tag"], before, None, *fate)
            before = None
        if (row := after or before) is not None:
            yield Step(system, row["tag"], before, after, *fate)


def latest_row(steps: Mapping[str, list[Step]], tag: str) -> Row | None:
    """Return the applications' last value of each column, or None if they have deleted the row or its parent.

    A value that a restore has undone counts if the hub had copied it.
    """
    row: Row = {}
    copies = [step.after for step in steps.get(tag, ()) if step.by == "hub" and step.after and not step.is_undone]
    for step in (each for each in steps.get(tag, ()) if each.by == "application"):
        if step.after is None and not step.is_undone:
            return None
        for name, value in (step.after or {}).items():
            if step.alters(name) and (not step.is_undone or any(each.get(name) == value for each in copies)):
                row[name] = value
    return row if row and (REFERENCE not in row or latest_row(steps, row[REFERENCE])) else None


def overwritten_move(steps: Mapping[str, list[Step]], tag: str) -> Step | None:
    """Return a row's last move, if the hub has overwritten it with an earlier one and its parent is deleted.

    The earlier move and the deletion both have to come from other databases, and that of the deletion must not have
    got the last move.
    """
    moves = [step for step in steps[tag] if step.alters(REFERENCE)]
    if not (by_applications := [step for step in moves if step.by == "application"]):
        return None
    *earlier, last = by_applications
    by_hub = [step for step in moves if step.by == "hub" and step.time >= last.time]
    parent, rivals = _parent(last), {_parent(step) for step in earlier if step.system != last.system}
    is_overwritten = any(step.system == last.system and _parent(step) in rivals - {parent} for step in by_hub)
    informed = {last.system} | {step.system for step in by_hub if _parent(step) == parent}
    deleters = {step.system for step in steps.get(parent, ()) if step.by == "application" and step.after is None}
    return last if is_overwritten and deleters - informed else None


def crossed_move(steps: Mapping[str, list[Step]], tag: str) -> Step | None:
    """Return a row's last move, if two applications have each moved a child to the parent that the other has merged."""
    merges = [merge for child in steps for merge in _merges(steps, child)]
    for old, move in _merges(steps, tag):
        if (_parent(move), old) in ((left, _parent(rival)) for left, rival in merges if rival.system != move.system):
            return move
    return None


def _merges(steps: Mapping[str, list[Step]], tag: str) -> Iterator[tuple[str, Step]]:
    """Yield each former parent of a row that the application of its last move has deleted, together with that move."""
    moves = [step for step in steps[tag] if step.by == "application" and step.alters(REFERENCE)]
    for old in (step.before[REFERENCE] for step in moves if step.before):
        deletions = (step for step in steps.get(old, ()) if step.by == "application" and step.after is None)
        if any(step.system == moves[-1].system for step in deletions):
            yield old, moves[-1]


def _parent(step: Step) -> Any:
    return (step.after or {})[REFERENCE]


def present_rows(database: Database, tables: list[str]) -> dict[str, list[Row]]:
    """By tag, with their `table`.  A reference holds the parent's tag."""
    rows: dict[str, list[Row]] = defaultdict(list)
    tags: dict[tuple[str, int], str] = {}
    for table in tables:
        for row in database.rows(table):
            tags[table, row["id"]] = row["tag"]
            reference = {REFERENCE: tags.get((PARENTS[table], row[REFERENCE]))} if table in PARENTS else {}
            rows[row["tag"]].append(row | reference | {"table": table})
    return dict(rows)
