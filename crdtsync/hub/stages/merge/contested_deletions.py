"""Asks whether a record stays, if its deletion has met an edit in another system and one of the two is a shop.

The record is deleted meanwhile, but no two-way system loses or gets its row.  If a person keeps it, it starts again
from the rows that are left.  Between databases the deletion wins, and `voided_edits.py` only logs the edit.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.equality import equal
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.records.flow_conflicts import result
from crdtsync.hub.records.merged import WHOLE_RECORD
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.spec import Field
from crdtsync.hub.stages.merge.conflicts import Conflicts
from crdtsync.hub.stages.merge.ledgers import AFTER_OWN_SALES
from crdtsync.hub.stages.merge.policies import Candidate
from crdtsync.hub.stages.merge.voided_edits import VoidedEdits
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EXISTS, NEVER, UNKNOWN, Time, fields_of
from crdtsync.hub.store.links.link import Link

NAMES_MAX = 20  # of edits, in the reason
LEVELS = "levels"  # in such a conflict: by ledger, a level that a row had when the question opened, and its time
PARTS = "parts"  # in such a conflict: it is also about edits of records that would go with this one
REASON = (
    "{deleter} has deleted this record without having seen the edit of {fields} in {editors}. "
    "Choose {deleter} to delete it everywhere, or {editor} to keep it with that edit."
)


def is_about_edits(conflict: dict[str, Any] | None) -> bool:
    """Return whether a conflict about a record's existence is one of this module."""
    return conflict is not None and LEVELS in conflict


class ContestedDeletions:
    """Looks at the records of one entity.  `routes` are those that read them."""

    def __init__(self, fields: Fields, routes: Sequence[Route], voided: VoidedEdits, conflicts: Conflicts) -> None:
        self._fields, self._voided, self._conflicts = fields, voided, conflicts
        self._readers, self._routes = routes, [route for route in routes if route.two_way]
        self._has_shop = any(route.is_shop for route in self._routes)

    def review(self, record: Record) -> None:
        """Open, update or close the question.  Call it after a merge."""
        if not self._has_shop or record.merged.deleted_at == NEVER:
            return
        asked = self._conflicts.open_row(record, EXISTS)
        if asked is not None and not is_about_edits(asked):
            return
        if edits := self._contesting(record):
            self._ask(record, [(f"`{name}`", edit) for name, edit in edits], asked)
        elif not (asked and PARTS in asked and self._deleter(record) and self._rows(record)):
            self._conflicts.close(record, EXISTS, "lapsed", None, reason="A later edit settled it.")

    def deleter(self, work: Work, record: Record) -> Route | None:
        """Return the two-way system whose deletion of the record can still be contested, if any."""
        self._load(work, record)
        return self._deleter(record) if self._rows(record) else None

    def unseen_by(self, work: Work, record: Record, system: str) -> list[tuple[str, Candidate]]:
        """Return the edits that would contest a deletion by this system, with their fields."""
        self._load(work, record)
        deleter = next((each for each in self._routes if each.flow.system == system), None)
        is_decided = not (record.merged.exists or record.merged.open_conflict(EXISTS))
        return [] if deleter is None or is_decided else self._unseen(record, deleter)

    def ask_about_parts(self, record: Record, edits: list[tuple[str, Candidate]]) -> None:
        """Hold a deletion for edits of records that would go with this one.  Each comes with a description."""
        asked = self._conflicts.open_row(record, EXISTS)
        if edits and (asked is None or is_about_edits(asked)):
            self._ask(record, edits, asked)
            row = self._conflicts.open_row(record, EXISTS) or {}
            record.rows[state.OPEN_CONFLICTS + row["id"]] = row | {PARTS: True}

    def last_deletion(self, work: Work, record: Record) -> Candidate | None:
        """Return the side of the system that has deleted a record, unless the record exists or is in question."""
        self._load(work, record)
        is_settled = not (record.merged.exists or record.merged.open_conflict(EXISTS))
        return self._voided.deletion(record)[1] if is_settled else None

    def follow_deletion(self, record: Record, of_whole: Candidate) -> None:
        """Close the question about a part, if the system that has edited it has deleted the whole since."""
        asked = self._conflicts.open_row(record, EXISTS)
        keepers = [side for side in asked["sides"] if side["value"]] if asked and is_about_edits(asked) else []
        if keepers and all(side["system"] == of_whole.system and side["time"] <= of_whole.time for side in keepers):
            self._conflicts.close(record, EXISTS, "lapsed", None, reason=f"{of_whole.system} has deleted its parent.")

    def _load(self, work: Work, record: Record) -> None:
        for route in self._readers:
            work.link(record, route.link_prefix)

    def _deleter(self, record: Record) -> Route | None:
        merged, (deleter, _) = record.merged, self._voided.deletion(record)
        is_deleted = not (merged.exists or merged.moved or merged.open_conflict(WHOLE_RECORD))
        return deleter if is_deleted and deleter is not None and deleter.two_way else None

    def _contesting(self, record: Record) -> list[tuple[str, Candidate]]:
        deleter = self._deleter(record)
        return [] if deleter is None else self._unseen(record, deleter)

    def _unseen(self, record: Record, deleter: Route) -> list[tuple[str, Candidate]]:
        """Return the edits with their fields, oldest first."""
        refused = record.links[deleter.link_prefix].refused
        edits = [
            (name, edit)
            for route, name, edit in self._voided.unseen_by(record, deleter, until=math.inf)
            if (route.is_shop or deleter.is_shop) and name in _shared_fields(record, route, deleter)
            if not equal(refused.get(name, UNKNOWN), edit.value)
        ]
        return sorted(edits, key=lambda each: each[1].time)

    def _ask(self, record: Record, edits: list[tuple[str, Candidate]], asked: dict[str, Any] | None) -> None:
        levels = asked[LEVELS] if asked else self._levels(record)
        deletion = self._voided.deletion(record)[1]._replace(value=False)
        keepers = {edit.system: edit._replace(value=True) for _, edit in edits}
        sides, names = [*keepers.values(), deletion], ", ".join(sorted({name for name, _ in edits})[:NAMES_MAX])
        editors = " and ".join(keepers)
        reason = REASON.format(deleter=deletion.system, fields=names, editors=editors, editor=sides[0].system)
        now = {route.flow.system: record.links[route.link_prefix].exists for route in self._routes}
        results = [result(record.name, EXISTS, now, side.value) for side in sides]
        self._conflicts.open(record, EXISTS, Field(), "manual", sides, reason, results)
        (self._conflicts.open_row(record, EXISTS) or {})[LEVELS] = levels

    def _rows(self, record: Record) -> list[tuple[Route, Link]]:
        """Return the rows that are left.  A database's comes last, since a shop may offer only a part of the stock."""
        routes = sorted(self._routes, key=lambda route: not route.is_shop)
        return [(route, link) for route in routes if (link := record.links[route.link_prefix]).exists]

    def _levels(self, record: Record) -> dict[str, Any]:
        """The deletion has ended the ledgers, and from then on no row gets the sales of the other systems."""
        levels: dict[str, Any] = {}
        for route, link in self._rows(record):
            at = record.merged.deleted_at
            if route.is_shop and link.history and link.history.moments:  # its level includes its own sales so far
                at = max(at, min(link.history.moments[-1].time // 1 + AFTER_OWN_SALES, record.clock.time()))
            present = {name: link.present(name) for name in self._fields.stored_ledgers}
            levels |= {name: [level, at] for name, level in present.items() if type(level) is int}
        return levels

    def kept(self, record: Record) -> tuple[dict[str, Any], dict[str, tuple[int, Time]]]:
        """Return the values and the dated levels with which the record returns, if this question is open."""
        asked = self._conflicts.open_row(record, EXISTS)
        if asked is None or not is_about_edits(asked):
            return {}, {}
        values: dict[str, Any] = {}
        for _, link in self._rows(record):
            present = fields_of(link.known | link.pending)
            values |= {name: value for name, value in present.items() if value is not None or name not in values}
        edits = sorted(self._voided.unseen(record), key=lambda each: each[2].time)
        values |= {name: edit.value for _, name, edit in edits}
        return {name: value for name, value in values.items() if name not in self._fields.ledgers}, asked[LEVELS]


def _shared_fields(record: Record, editor: Route, deleter: Route) -> set[str]:
    """Return the row's fields that the hub writes to both systems.  A variation has no title in a shop."""
    link = record.links[editor.link_prefix]
    values = fields_of(link.known | link.pending)
    return editor.mapper.select(values).keys() & deleter.mapper.select(values).keys()
