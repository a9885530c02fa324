"""Recovers a database's stock level that was found after a gap, and may be a count or the hub's own write.

Taken for a count, the hub's write would supersede sales that it lacks.  Taken for the hub's, a count would be lost.

1. The ledger goes on without the level, and neither that database nor a shop is written.
2. Once all sources of the entity are read again, the level is compared with the ledger and the shops.
3. If they agree, the hold ends.  If the level can only be a count, and nothing else has moved, it is taken.
4. Otherwise a person is asked.  The conflict's kind is `unexplained`, and it has the `link`.

The record's mark outlasts the conflict, so that the edit is not asked about again.
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from itertools import accumulate

from crdtsync.hub.config.routes import Route
from crdtsync.hub.records.ledger_reads import counted_at, level_at, level_of, movements_after
from crdtsync.hub.records.merged import ConflictMark, doubt_name
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.open_gaps import open_gap
from crdtsync.hub.stages.merge import level_conflicts
from crdtsync.hub.stages.merge.conflicts import Conflicts
from crdtsync.hub.stages.merge.policies import Candidate
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import TICK
from crdtsync.hub.store.links.marks import Basis
from crdtsync.hub.store.logs import queues, verifications

log = logging.getLogger("crdtsync.hub")

# + record: it waits until `held_levels.py` has it compared.  + the prefix of a shop's links: whether any are held
HELD_LEVELS = state.ROOT + "held-levels/"
HELD = "held"  # the kind of such a record's mark
# In place of a conflict's id, a mark that has none says what the level can be.
COUNT, ANY_WRITE, LOST_WRITE = "count", "count or write", "count or write before a restore"
COUNT_OR_BACKUP = "count or level in the database's backup"


def doubts_about(record: Record, ledgers: Collection[str]) -> list[ConflictMark]:
    """Return the marks of the databases' levels that are or were in doubt."""
    slots = ((slot.partition("@"), mark) for slot, mark in record.merged.conflicts.items())
    return [mark for (name, _, link), mark in slots if link and name in ledgers]


def is_in_doubt(record: Record, ledgers: Collection[str]) -> bool:
    return any(mark.kind for mark in doubts_about(record, ledgers))


class DoubtedCounts:
    """Recovers the doubted levels of one entity.  `routes` are the flows that read its records."""

    def __init__(self, routes: list[Route], conflicts: Conflicts) -> None:
        self._routes, self._conflicts = {route.flow.link: route for route in routes}, conflicts

    def split(
        self, work: Work, record: Record, name: str, edits: list[Candidate]
    ) -> tuple[list[Candidate], list[Candidate]]:
        """Return the edits of a ledger that are counts, and those that are doubted.  One that is taken is in both."""
        links = {link: record.links[route.link_prefix] for link, route in self._routes.items()}
        levels = (one for one in edits if one.link in links and one.value is not None)
        doubted = [one for one in levels if links[one.link].basis(name, one.time) is Basis.FOUND]
        if not doubted or record.merged.values.get(name) is None:  # a ledger has to start from something
            return edits, doubted
        counts = [one for one in edits if one not in doubted]
        for edit in doubted:
            mark = record.merged.conflicts.get(doubt_name(name, edit.link))
            if mark == ConflictMark(COUNT, HELD, edit.time) and not work.get(HELD_LEVELS + record.name):
                counted = counted_at(work, record, [name])
                if counted < edit.time and not movements_after(work, record, name, counted, edit.time):
                    # As early as can be, so that a sale which arrives late shows as a difference.
                    counts.append(edit._replace(time=counted + 10 * TICK))
        return counts, doubted

    def review(self, work: Work, record: Record, name: str, doubted: list[Candidate]) -> None:
        """Hold, compare and ask, once the ledger's level is published."""
        edits, marks = {one.link: one for one in doubted}, record.merged.conflicts
        for link in self._routes if edits or marks else ():
            edit, mark = edits.get(link), marks.get(slot := doubt_name(name, link))
            if edit is None or mark is None or mark.since != edit.time:
                self._lapse(record, name, slot, "The level has changed there since.")
                if edit is not None:
                    if not any(work.state.bucket.keys(f"{HELD_LEVELS}{record.entity}:")):
                        queues.put(work.state, queues.MERGE, {"entity": ""})  # it only wakes the task that compares
                    work.state.rows.put(HELD_LEVELS + record.name, True)
                    marks[slot] = ConflictMark(self._origin(work, record, link), HELD, edit.time)
                    record.merged_changed = True
            elif (mark.kind or mark.id == COUNT) and not work.get(HELD_LEVELS + record.name):
                if reason := self._why_settled(work, record, name, edit, mark):
                    self._lapse(record, name, slot, reason)
                elif mark.kind != level_conflicts.KIND:
                    self._ask(work, record, name, edit)

    def _origin(self, work: Work, record: Record, link: str) -> str:
        route = self._routes[link]
        gap = open_gap(work.state, route.flow.name)
        is_unlogged = record.links[route.link_prefix].correlation == verifications.CORRELATION
        if (found := record.links[route.link_prefix].found) and found.has_gone_back:
            return COUNT_OR_BACKUP
        if not route.two_way or (gap and not gap.lacks_base):
            return COUNT
        return LOST_WRITE if gap and gap.state_time and is_unlogged else ANY_WRITE

    def _why_settled(self, work: Work, record: Record, name: str, edit: Candidate, mark: ConflictMark) -> str:
        counted, shops = counted_at(work, record, [name]), self._shop_differences(work, record, name)
        if record.merged.time_of(name) == edit.time:  # the ledger has started from it
            return "" if any(shops.values()) and mark.id != COUNT else "The systems agree."
        if counted >= edit.time:
            return "The stock was counted since."
        if mark.id == COUNT and self._routes[edit.link].flow.counts == "differences":
            return ""  # the ERP's own sales can equal those of the shops
        # A level that is only behind the orders is what the hub wrote last, if the shops bear the ledger out.
        may_be_behind = mark.id == LOST_WRITE and shops and not any(shops.values())
        undone = [-each for each in movements_after(work, record, name, counted, edit.time)] if may_be_behind else []
        levels = accumulate(reversed(undone), initial=level_at(work, record, name, edit.time))
        least = self._routes[edit.link].flow.fields[name].min
        written = (level if least is None else max(level, least) for level in levels)
        return "The ledger had that level too." if edit.value in written else ""

    def _shop_differences(self, work: Work, record: Record, name: str) -> dict[str, int]:
        """Return by how much the level of each shop that sells this ledger exceeds what the ledgers give it."""
        return {
            route.flow.system: level - offer.level(sum(level_of(work, record, each) for each in offer.ledgers))
            for route in self._routes.values()
            for field, offer in route.offers.items()
            if name in offer.ledgers and type(level := record.links[route.link_prefix].known.get(field)) is int
        }

    def _lapse(self, record: Record, name: str, slot: str, reason: str) -> None:
        self._conflicts.close(record, slot, "lapsed", record.merged.values[name], reason=reason)

    def _ask(self, work: Work, record: Record, name: str, edit: Candidate) -> None:
        flow, ours = self._routes[edit.link].flow, level_at(work, record, name, edit.time)
        cause = (
            f"The log of {flow.system} has a gap, so the hub cannot tell who has set the level to {edit.value:,} "
            "there, or when. Neither it nor a shop gets another level until a person decides."
        )
        row = level_conflicts.new_row(record, flow.system, name, flow.fields[name], ours, edit.value, cause)
        for system, more in self._shop_differences(work, record, name).items():
            row["sides"] += [{"system": system, "value": ours + more}] if more else []
        row |= {"sides": [side | {"time": edit.time} for side in row["sides"]], "link": edit.link, "incident": True}
        self._conflicts.add(record, doubt_name(name, edit.link), row, edit.time)
        log.warning("%s: %s Decide with: crdtsync hub conflicts show %s", record.name, cause, row["id"])
