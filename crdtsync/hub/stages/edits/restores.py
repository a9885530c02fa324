"""Protects the hub's copy of a system that was restored, while the decision about it waits for a person.

A restore sets sequences back, so a new row can get the key of one that the restore has removed.

An event shows the whole row, and so also the fields that the restore has reverted.  A field that goes back to a value
which the row has had is left for verification, which asks about it.  So is all of a row that had been deleted.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator

from crdtsync.hub.config.routes import Route
from crdtsync.hub.stages.core.pages import Arrival, Invalid
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EXISTS, NEVER, UNKNOWN, Snapshot
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.logs import verifications
from crdtsync.hub.store.logs.change_log import ChangeLog
from crdtsync.hub.store.records.record import Record
from crdtsync.hub.store.records.work import Work

REUSED = state.ROOT + "reused/"  # + digest of link and key: a new row has taken the key of a record that was lost
EARLIER_VALUES_MAX = 1_000_000  # that are remembered, the latest first


def is_undecided(work: Work, route: Route) -> bool:
    """Whether the system of a flow was restored, and has not been brought in line since."""
    gap = verifications.open_gap(work.state, route.flow.name)
    return gap is not None and "restored" in gap.kinds


class Restores:
    """Of one flow that reads a database."""

    def __init__(self, route: Route) -> None:
        self._route = route
        self._earlier: set[int] = set()  # hashes of the values that records have had
        self._earlier_since = 0.0  # the gap for which they were read

    def screen(self, work: Work, record: Record, snapshot: Snapshot, arrival: Arrival) -> Snapshot | None:
        """The part of a row that the restore cannot have reverted, or None if it has brought all of it back.

        Raises Invalid if it is a new row, which would overwrite another one.
        """
        gap = verifications.open_gap(work.state, self._route.flow.name)
        if gap is None or "restored" not in gap.kinds:
            self._earlier, self._earlier_since = set(), 0
            return snapshot
        link, event = work.link(record, self._route.link_prefix), arrival.event
        reused = REUSED + state.digest(self._route.link_prefix, record.key)
        if arrival.origin.attempts:  # a person has replayed it
            work.late[reused] = None
            return snapshot
        # The inserts into a table that was emptied are a reload, which brings the same records again.
        is_new_row = (event.type == "insert" and "emptied" not in gap.kinds) or work.get(reused) == gap.since
        if is_new_row and link.known.get(EXISTS) and not snapshot.items() <= link.known.items():
            work.late[reused] = gap.since
            raise Invalid(
                f"{self._route.flow.system} was restored, and has given a new row the key of a record that it lost. "
                "Give the row another key there, or replay this event to overwrite the record."
            )
        if arrival.origin.kind == "scan" or not self._route.exact:
            return snapshot
        if event.type == "update" and _has_come_back(record, link):
            return None
        self._read_earlier_values(work, gap.since)
        return {name: value for name, value in snapshot.items() if not self._is_reverted(record, link, name, value)}

    def _read_earlier_values(self, work: Work, since: float) -> None:
        if since != self._earlier_since:
            self._earlier, self._earlier_since = set(deque(self._earlier_values(work), EARLIER_VALUES_MAX)), since

    def _earlier_values(self, work: Work) -> Iterator[int]:
        """Only the conflict log has an edit that lost before the record got it."""
        entity, system = self._route.flow.entity, self._route.flow.system
        for _, row in work.state.rows.items(state.CLOSED_CONFLICTS):
            sides = (side for side in row["sides"] if (row["entity"], side["system"]) == (entity, system))
            yield from (_hash(row["key"], row["field"], side["value"]) for side in sides)
        for change in ChangeLog(work.state).changes(entity):
            yield from (_hash(change.key, name, value) for name, value in (change.old or {}).items())

    def _is_reverted(self, record: Record, link: Link, name: str, value: object) -> bool:
        """Once an event since the restore has shown the field, its changes are edits."""
        if link.known.get(name, UNKNOWN) in (value, UNKNOWN):
            return False
        is_unseen = link.synced <= self._earlier_since or name in link.versions or name in link.pending
        return is_unseen and _hash(record.key, name, value) in self._earlier


def _has_come_back(record: Record, link: Link) -> bool:
    """Whether the row was deleted.  The link lacks that if the restore has swallowed the echoes of the hub's writes."""
    if not link.known:
        return not record.merged.exists and record.merged.deleted_at > NEVER
    return not link.exists


def _hash(key: str, name: str, value: object) -> int:
    return hash((key, name, repr(value)))
