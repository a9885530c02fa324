"""Protects the hub's copy of a system that was restored, or of a table that may be getting an older dump.

Nothing that is loaded into an emptied or replaced table changes a known record.  Verification compares the whole table
first, and then takes the rows or asks a person.

A restore sets sequences back, so a new row can get the key of one that the restore has removed.

An event shows the whole row, and so also the fields that the restore has reverted.  A value is left for
verification, which asks about it, if that has found it in the restored row, or if the record may have had it before.
So is all of a row that had been deleted.  An update that only verification has found counts in the fields that
`earlier_values.py` takes for edits.

A reverted reference stays reverted when it follows its parent to a new key, although its value is new then.  The
columns of a foreign key are left together, since a part of one row's and a part of another's may name no parent.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

from crdtsync.hub.config.routes import Route
from crdtsync.hub.mapping.pages import Arrival, Invalid, Item
from crdtsync.hub.records.merged import Merged
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.earlier_values import EARLIER_VALUES_MAX, EarlierValues, hash_of
from crdtsync.hub.recovery.open_gaps import OpenGap, is_compared, note_logged_rows, open_gap
from crdtsync.hub.stages.edits import cascades
from crdtsync.hub.store import state
from crdtsync.hub.store.links import assumptions, gaps
from crdtsync.hub.store.links.edit import EXISTS, NEVER, UNKNOWN, Snapshot
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.state import State

REUSED = state.ROOT + "reused/"  # + digest of link and key: a new row has taken the key of a record that was lost


def note_unseen_fields(work: Work, route: Route, answered: Sequence[Item]) -> None:
    """Note the fields of updated rows that no event has shown since a gap.  Call it before the answers are stored.

    An answer advances `Link.synced` as an event does, so the row's hidden values would then pass for logged edits.
    """
    gap = open_gap(work.state, route.reading.flow.name) if route.exact else None
    if gap is None or not (since := max(_gone_back_at(gap), gap.lost_at)):
        return
    updates = (item for item in answered if item.intent is not None and EXISTS not in item.intent.values)
    for record in work.records(route.flow.entity, [item.renamed_to or item.write.key for item in updates]):
        link = work.link(record, route.link_prefix)
        if link.known and link.synced <= since:
            gaps.hide_fields(link)
            record.dirty[route.link_prefix] = route.rules


def is_lost_row(store: State, route: Route, merged: Merged, link: Link) -> bool:
    """Return whether a deletion counts as applied, since all that it could hit is a new row with the lost one's id.

    A verification must have missed the row since the record's deletion, or since a restore that is still open.
    """
    if not (link.is_absent and route.exact) or route.flow.dry_run:
        return False
    gap = open_gap(store, route.reading.flow.name)
    restored_at = gap.since if gap is not None and gap.may_have_gone_back else math.inf
    return link.doubted[EXISTS] >= min(restored_at, math.inf if merged.exists else merged.version / 1e6)


def awaits_answer(store: State, reader: str, merged: Merged, link: Link, name: str) -> bool:
    """Return whether a restored row keeps its value of a field until the answer, although the record has another.

    That value may have been entered since the restore, so only an edit from after the gap is certainly later.
    """
    gap = open_gap(store, reader) if name in link.reverted_digests else None
    return gap is not None and merged.time_of(name) <= gap.lost_at


def _gone_back_at(gap: OpenGap | None) -> float:
    """Return the time of the restore or the load, or 0 if there is none."""
    return max(gap.since, gap.loaded_at) if gap is not None and gap.may_have_gone_back else 0


class Restores:
    """Protects the records of one flow that reads a database."""

    def __init__(self, route: Route, readers: Sequence[Route]) -> None:
        """`readers` are all routes that read its entity."""
        self._route, self._readers = route, [each.flow for each in readers]
        self._since = 0.0  # the time of the restore or the load
        self._earlier: EarlierValues | None = None
        self._loaded: set[int] = set()  # hashes of the values that a load has brought

    def screen(self, work: Work, record: Record, snapshot: Snapshot, arrival: Arrival) -> Snapshot | None:
        """Return the part of a row that the restore cannot have reverted, or None if it has brought all of it back.

        Raises Invalid if it is a new row, which would overwrite another one.
        """
        gap = open_gap(work.state, self._route.flow.name)
        since = _gone_back_at(gap)
        if since != self._since:
            self._since, self._earlier, self._loaded = since, None, set()
        if gap is None or not since:
            return snapshot
        link, event = work.link(record, self._route.link_prefix), arrival.event
        if self._route.exact and record.merged.is_vacated and not link.known:
            # The link has moved with the record, but a row under the former key returns just like a deleted one.
            assumptions.assume_form(link, EXISTS, False, False, record.merged.deleted_at)
            record.dirty[self._route.link_prefix] = self._route.rules
        reused = REUSED + state.digest(self._route.link_prefix, record.key)
        if arrival.origin.attempts:  # a person has replayed it
            work.late[reused] = None
            return snapshot
        if event.type == "insert" and gap.loaded_at and arrival.origin.kind != "scan":
            return self._unchanged_part(work, record, snapshot, gap) if self._route.exact else snapshot
        is_scanned = self._route.exact and event.version is not None and event.version <= link.version
        is_new_row = (event.type == "insert" and not (gap.loaded_at or is_scanned)) or work.get(reused) == gap.since
        if is_new_row and link.known.get(EXISTS) and not snapshot.items() <= link.known.items():
            work.late[reused] = gap.since
            raise Invalid(
                f"{self._route.flow.system} was restored, and has given a new row the key of a record that it lost. "
                "Give the row another key there, or replay this event to overwrite the record."
            )
        is_found = arrival.origin.kind == "scan"
        if not self._route.exact or (is_found and event.type != "update"):
            return snapshot
        if self._earlier is None or self._earlier.gap.id != gap.id:
            self._earlier = EarlierValues(work.state, self._route, self._readers, gap)
        if is_found:
            return _later_part(self._earlier, record, link, snapshot) if "restored" in gap.kinds else snapshot
        if event.type == "update" and _has_come_back(record, link):
            return None
        flow, fingerprint = self._route.flow, self._route.fingerprint
        is_uncompared = "restored" in gap.kinds and not is_compared(work.state, flow.name, fingerprint, gap)
        reverted = {name for name in snapshot if self._is_reverted(record, link, name, snapshot[name], is_uncompared)}
        reverted.update(self._followed_other_parent(work, record, link, snapshot, arrival))
        if not (gap.is_replaced or gap.hides_edits):
            # The log has every row since a truncation.  One that no insert has changed was updated before it.
            reverted &= link.versions.keys() | link.pending.keys()
        references = {name for name, _ in cascades.references(work, self._route.flow)} if reverted else set()
        left = self._earlier.with_whole_references(reverted) & references
        if digests := {name: state.digest(snapshot[name]) for name in left if _differs(link, snapshot, name)}:
            gaps.note_reverted(link, link.reverted, link.reverted_digests | digests)  # for the row's next update
            record.dirty[self._route.link_prefix] = self._route.rules
        return {name: value for name, value in snapshot.items() if name not in reverted and name not in digests}

    def _followed_other_parent(
        self, work: Work, record: Record, link: Link, row: Snapshot, arrival: Arrival
    ) -> Iterator[str]:
        """Yield the references that a cascade has changed, and that did not have their known values before it."""
        changed = arrival.changed_keys or ()
        for name, parent in cascades.references(work, self._route.flow) if changed or arrival.follows_move else ():
            if not _differs(link, row, name) or row[name] == record.merged.values.get(name):
                continue
            former = [old for table, old, new in changed if (table, new) == (parent, row[name])]
            is_known = link.known[name] in former or link.present(name) in former
            is_doubted = self._is_unseen(link, name) or name in link.reverted_digests
            if (former or arrival.follows_move) and is_doubted and not is_known:
                yield name

    def _unchanged_part(self, work: Work, record: Record, row: Snapshot, gap: OpenGap) -> Snapshot | None:
        """Return what may be taken of a row that is loaded.  That is all of it if the table has never had its key."""
        known = work.link(record, self._route.link_prefix).known
        if EXISTS not in known or row.items() <= known.items():
            return row
        if not gap.has_logged_rows:
            note_logged_rows(work.state, self._route.flow.name)
        if not known[EXISTS]:
            return None
        changed = {name for name, value in row.items() if known.get(name, value) != value}
        if len(self._loaded) < EARLIER_VALUES_MAX:
            self._loaded.update(hash_of(record.key, name, row[name]) for name in changed)
        return {name: value for name, value in row.items() if name not in changed}

    def _is_reverted(self, record: Record, link: Link, name: str, value: object, is_uncompared: bool) -> bool:
        """Once an event since the restore has shown the field, its changes are edits."""
        if link.known.get(name, UNKNOWN) in (value, UNKNOWN):
            return False
        if self._route.two_way and self._route.rules.policies.get(name) == "sum":
            return False  # a sale can lead to an earlier total too, so `rows.py` marks the change instead
        if name in link.reverted_digests and link.reverted_digests[name] == state.digest(value):
            return True
        if not self._is_unseen(link, name) or self._earlier is None:
            return False
        if hash_of(record.key, name, value) in self._loaded or self._earlier.has_had(record.key, name, value):
            return True
        return is_uncompared and self._earlier.may_predate_history(record.merged, link, name)

    def _is_unseen(self, link: Link, name: str) -> bool:
        """Return whether no event since the restore has shown the field."""
        return link.synced <= self._since or name in link.versions or name in link.pending


def _differs(link: Link, row: Snapshot, name: str) -> bool:
    return name in row and link.known.get(name, UNKNOWN) not in (row[name], UNKNOWN)


def _later_part(earlier: EarlierValues, record: Record, link: Link, row: Snapshot) -> Snapshot:
    """Return a row without the differences that may be the restore's."""
    edited = earlier.edited_fields(record.key, record.merged, link, row)
    return {name: value for name, value in row.items() if name in edited or link.present(name) in (value, UNKNOWN)}


def _has_come_back(record: Record, link: Link) -> bool:
    """Return whether the row was deleted.

    The link lacks that if the restore has swallowed the echoes of the hub's writes.
    """
    if not link.known:
        return not record.merged.exists and record.merged.deleted_at > NEVER
    return not link.exists
