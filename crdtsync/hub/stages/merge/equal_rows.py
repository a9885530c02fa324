"""Asks how often a table without a key should have a row, if two databases have changed that row concurrently.

Such a record is a number of equal rows, and an update deletes one record and creates another, its *successor*.  Nothing
shows whether two equal inserts were one event, nor which columns an update was meant for.  So a person decides if

- both have inserted the row, or have changed its number, or one has added a copy while the other deleted the row;
- one has updated the row, and the other has deleted it or updated it differently.  Each successor is asked about.

The same deletion or the same update in both, as by a migration, counts once.  While a question is open, the record
takes no edits, and no two-way database gains or loses a copy.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import product
from typing import Any, NamedTuple

from crdtsync.hub.config.routes import Route
from crdtsync.hub.records.merged import NUMBER_OF_COPIES, ConflictMark
from crdtsync.hub.records.record import Record, RivalUpdate
from crdtsync.hub.records.unmerged import is_merged
from crdtsync.hub.records.work import EntityWork, Work
from crdtsync.hub.spec import COPIES, Field
from crdtsync.hub.stages.merge.conflicts import Conflicts
from crdtsync.hub.stages.merge.policies import Candidate
from crdtsync.hub.stages.merge.voided_edits import VoidedEdits
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EXISTS, NEVER, Edit, Time, fields_of, is_dated, is_reinsertion, time_of
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.links.marks import Basis

KIND = NUMBER_OF_COPIES
BOTH = "both"  # the side with which all changes count
# The name of a mark.  Its id stands for the inserts that raise no further question, and its time for the other changes.
JUDGED = "~copies"
ADVICE = "Choose how often the table should have it. With a primary key, the hub could merge such changes by itself."
CHANGED_BY_BOTH = "The table has no key, and {} have added or removed copies of this row at the same time. " + ADVICE
UPDATED_BY_ONE = (
    "The table has no key. This row comes from an update in {updater}, while {rival} has {deed} at the same time. "
    + ADVICE
)


class _Table(NamedTuple):
    """Describes what one database has of a record."""

    system: str
    name: str  # of its link
    link: Link

    @property
    def copies(self) -> int:
        number = self.link.present(COPIES) if self.link.exists else 0
        return number if type(number) is int else 1

    @property
    def edited_at(self) -> Time:
        return max(time_of(self.link.edits.get(name)) for name in (EXISTS, COPIES))

    @property
    def deletion(self) -> Edit | None:
        edit = self.logged(EXISTS)
        return edit if edit is not None and not edit.value and not self.link.exists else None

    @property
    def has_unlogged_number(self) -> bool:
        """Return whether a comparison or a forgotten echo has shown the number.  The recovery decides about that."""
        return is_dated(time_of(self.link.edits.get(COPIES))) and self.logged(COPIES) is None

    def logged(self, name: str) -> Edit | None:
        """Return the application's last edit of a field, provided that the log has shown it."""
        edit = self.link.edits.get(name)
        return edit if edit and is_dated(edit.time) and self.link.basis(name, edit.time) is Basis.REPORTED else None

    def has_taken_same_row(self, update: Edit) -> bool:
        """Return whether the application has deleted or updated the row that another has, and no earlier or later one.

        That also counts if it has inserted the row again since.
        """
        if (edit := self.logged(EXISTS)) is None or self.link.last_seen(EXISTS) >= update.time:
            return False
        if not edit.value:
            return max(update.after, edit.after) < min(update.time, edit.time)
        return edit.time > update.time and (is_reinsertion(edit) or (edit.old is False and edit.after > update.after))

    def side(self, copies: int | None = None) -> Candidate:
        return Candidate(self.system, self.name, self.edited_at, self.copies if copies is None else copies, None, NEVER)


class EqualRows:
    """Looks at the records of one entity.  `routes` are those that read them."""

    def __init__(self, routes: Sequence[Route], voided: VoidedEdits, conflicts: Conflicts) -> None:
        self._routes = [each for each in routes if _shares_rows(each)]
        self._voided, self._conflicts, self.are_shared = voided, conflicts, len(self._routes) > 1

    def _tables(self, work: Work, record: Record) -> list[_Table]:
        return [_Table(e.flow.system, e.flow.link, work.link(record, e.link_prefix)) for e in self._routes]

    # -- before the merges

    def find_rival_updates(self, work: Work, records: EntityWork) -> None:
        """Have the successors merged of each row that two databases have taken away, and tell them what to ask."""
        for record in [each for each in records.expanded.values() if each.to_merge]:
            tables = self._tables(work, record)
            for updater, rival in product([each for each in tables if each.deletion and each.link.ref], tables):
                if rival is not updater and (self._is_news(record, updater) or self._is_news(record, rival)):
                    self._compare(work, record, updater, rival)

    def _is_news(self, record: Record, table: _Table) -> bool:
        is_read_here = state.link_prefix(record.entity, table.name) in record.dirty and EXISTS in (record.edited or ())
        return is_read_here or not is_merged(record.merged, table.name, table.link)

    def _compare(self, work: Work, record: Record, updater: _Table, rival: _Table) -> None:
        update = updater.link.edits[EXISTS]
        if rival.deletion and updater.link.ref == rival.link.ref:
            successor = work.record(record.entity, updater.link.ref)
            successor.cause.is_repeated_update = True
            successor.touch(())
        elif rival.has_taken_same_row(update):
            successor = self._last_successor(work, record.entity, updater.link.ref, update.time)
            successor.cause.rival_update = RivalUpdate(updater.name, update.time, rival.name, not rival.link.ref)
            successor.touch(())

    def _last_successor(self, work: Work, entity: str, key: str, since: Time) -> Record:
        """Follow a row through the updates that it has had since."""
        passed: set[str] = set()
        while True:
            passed.add(key)
            record = work.record(entity, key)
            updaters = (each.link for each in self._tables(work, record) if each.deletion and each.link.ref)
            updates = [(link.edits[EXISTS].time, link.ref) for link in updaters if link.ref not in passed]
            if not updates or max(updates)[0] < since:
                return record
            since, key = max(updates)

    # -- a merge

    def holds(self, work: Work, record: Record) -> bool:
        """Bring an open question up to date, and return whether it stays open.  Call it before the edits are merged."""
        if record.merged.open_conflict(EXISTS) != KIND:
            return False
        tables, asked = self._tables(work, record), self._conflicts.open_row(record, EXISTS)
        sides = _with_later_edits(asked["sides"], tables) if asked else []
        has_rows = any(each.copies for each in tables)
        if asked and has_rows and len({each.value for each in sides}) > 1 and not record.cause.is_repeated_update:
            self._ask(record, sides, asked["reason"])
            return True
        self._conflicts.close(record, EXISTS, "lapsed", None, reason="A later change settled it.")
        record.touch(None)
        return False

    def review(self, work: Work, record: Record, before: dict[str, Any], judged: ConflictMark | None) -> None:
        """Ask if a merge has met concurrent changes.  Call it afterwards, with the record's former values and mark."""
        if not self.are_shared or record.merged.open_conflict(EXISTS):
            return
        tables, cause = self._tables(work, record), record.cause
        inserters = _inserters(record, tables)
        if judged is not None and judged.id == _digest_of(inserters):
            inserters = []
        if inserters or cause.is_repeated_update:
            _note_judged(record, tables)
        elif judged is not None:  # a deletion has taken it
            record.merged.conflicts[JUDGED] = judged
        if cause.rival_update and record.merged.exists:
            self._ask_about_successor(record, tables, cause.rival_update)
        elif not cause.is_repeated_update:
            since = (judged and judged.since) or NEVER
            rivals, total = self._rivals(record, tables, before.get(COPIES), since)
            if inserters:
                rivals, total = inserters, sum(each.copies for each in inserters)
            if len(rivals) > 1 and not any(each.has_unlogged_number for each in rivals):
                sides = [each.side() for each in rivals]
                sides += [] if total is None else [Candidate(BOTH, BOTH, record.clock.time(), total, None, NEVER)]
                self._ask(record, sides, CHANGED_BY_BOTH.format(" and ".join(each.system for each in rivals)))

    def _rivals(self, record: Record, tables: list[_Table], had: Any, since: Time) -> tuple[list[_Table], int | None]:
        """Return the databases whose changes do not all count, with the number that the row would have if they did."""
        if record.merged.exists:
            total = _sum_of_steps(record, had)
            is_lost = total not in (None, record.merged.values.get(COPIES))
            return [each for each in tables if is_lost and is_dated(time_of(each.link.edits.get(COPIES)))], total
        deleter = next((each for each in tables if time_of(each.deletion) == record.merged.deleted_at), None)
        if deleter is None:
            return [], None
        unseen = (edit for _, name, edit in self._voided.unseen(record) if name == COPIES and edit.time > since)
        adders = {edit.link for edit in unseen if edit.value > (edit.old or 0)}
        has_deleted_own_row = had is not None and deleter.name in record.inserted
        return [
            deleter,
            *(each for each in tables if each.copies and (has_deleted_own_row or each.name in adders)),
        ], None

    def _ask_about_successor(self, record: Record, tables: list[_Table], update: RivalUpdate) -> None:
        """Without the update, the row would be missing, or else have a copy less."""
        one, other = (next(each for each in tables if each.name == name) for name in (update.link, update.rival))
        copies, is_new = record.merged.values.get(COPIES, 1), record.merged.time_of(EXISTS) >= update.time
        deed = "deleted the old row" if update.has_rival_deleted else "updated the old row in another way"
        reason = UPDATED_BY_ONE.format(updater=one.system, rival=other.system, deed=deed)
        self._ask(record, [one.side(copies), other.side(0 if is_new else copies - 1)], reason)

    def _ask(self, record: Record, sides: list[Candidate], reason: str) -> None:
        """The mark is that of the row's existence, which keeps the flows from inserting and deleting it."""
        self._conflicts.open(record, EXISTS, Field(), KIND, sides, reason)
        row = self._conflicts.open_row(record, EXISTS) or {}
        record.rows[state.OPEN_CONFLICTS + row["id"]] = row | {"field": COPIES}

    def take_answer(self, work: Work, record: Record, copies: int) -> dict[str, Any]:
        """Return the values that give the row the copies that a person has chosen, in the order in which to set them.

        A row that nobody has deleted keeps its age, by which `runtime/duplicates/` chooses between two rows.
        """
        tables, merged = self._tables(work, record), record.merged
        _note_judged(record, tables)
        if not copies:
            return {EXISTS: False}
        if merged.exists and not any(time_of(each.deletion) > merged.time_of(EXISTS) for each in tables):
            return {COPIES: copies}
        rows = (fields_of(each.link.known | each.link.pending) for each in tables if each.copies)
        return {EXISTS: True, **(merged.values or next(rows, {})), COPIES: copies}


def _shares_rows(route: Route) -> bool:
    """Return whether a table without a key gets all changes of the others, so that it should have the same rows."""
    flow = route.flow
    return flow.is_keyless and route.two_way and route.exact and flow.creates and flow.deletes and flow.reads_deletes


def _inserters(record: Record, tables: list[_Table]) -> list[_Table]:
    """Return the databases that have each inserted the row by themselves, if several have."""
    edits = ((each, edit) for each in tables if each.copies and (edit := each.logged(EXISTS)) and edit.value)
    found = [each for each, edit in edits if edit.time > record.merged.deleted_at and not is_reinsertion(edit)]
    return found if len(found) > 1 else []


def _digest_of(inserters: list[_Table]) -> str:
    return state.digest([each.link.edits[EXISTS].time for each in inserters])[:12]


def _note_judged(record: Record, tables: list[_Table]) -> None:
    """The hub does not write a number that a database has come by itself, so it would seem never to have arrived."""
    mark = ConflictMark(_digest_of(_inserters(record, tables)), "", max(each.edited_at for each in tables))
    record.merged.conflicts[JUDGED], record.merged_changed = mark, True


def _sum_of_steps(record: Record, had: Any) -> int | None:
    """Return the number that a counter would have after the changes of this merge, if all of them are known."""
    steps = record.cause.steps.get(COPIES, [])
    are_known = all(step.is_certain and type(step.new) is int and type(step.old) is int for step in steps)
    if not (steps and are_known and type(had) is int) or EXISTS in record.cause.steps:
        return None
    return max(0, had + sum(step.new - step.old for step in steps))


def _with_later_edits(shown: list[dict[str, Any]], tables: list[_Table]) -> list[Candidate]:
    """Return a question's sides with the numbers that the applications have given the row since."""
    sides = {each["system"]: Candidate(each["system"], "", each["time"], each["value"], None, NEVER) for each in shown}
    earliest = min(each.time for each in sides.values())
    for table in tables:
        side = sides.get(table.system)
        if is_dated(table.edited_at) and table.edited_at > (side.time if side else earliest):
            sides[table.system] = table.side()
            if (both := sides.pop(BOTH, None)) and side:  # the change of a further database is unknown
                sides[BOTH] = both._replace(value=max(0, both.value + table.copies - side.value))
    return list(sides.values())
