"""Deals with a row that a restore has brought back to a site after the row had left its subset.

The site has forgotten that row, and reports it as a new one.  The office still has the site's former link, with its
share of each counter.  It notes the row in that link as a finding, so a person is asked, as after any restore.  Unless
the record is in the site's subset again, the site can neither change it nor see its values.
"""

from __future__ import annotations

from crdtsync.hub.store import sites
from crdtsync.hub.store.links import corrections, gaps, observation
from crdtsync.hub.store.links.edit import EXISTS, INITIAL
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.state import State

STALE = sites.ROOT + "stale/"  # + system/entity/key: true


class StaleRows:
    """Stores the records of one site that have such a row."""

    def __init__(self, store: State, system: str) -> None:
        self._rows, self._prefix = store.rows, f"{STALE}{system}/"
        self._names = {name for name, _ in store.rows.items(self._prefix)}

    def has(self, entity: str, key: str) -> bool:
        return f"{entity}/{key}" in self._names

    def add(self, entity: str, key: str) -> None:
        self._rows.put(f"{self._prefix}{entity}/{key}", True)
        self._names.add(f"{entity}/{key}")

    def remove(self, entity: str, key: str) -> None:
        if self.has(entity, key):
            self._rows.delete(f"{self._prefix}{entity}/{key}")
            self._names.remove(f"{entity}/{key}")


def is_made_anew(theirs: Link, ours: Link) -> bool:
    """Return whether the site has a row that the hub has removed there, and knows nothing of that removal."""
    return ours.is_removed and theirs.claims_row and EXISTS not in theirs.written


def is_unlogged(link: Link) -> bool:
    """Return whether a comparison has found the row.  One that a log shows may be another row with the same key."""
    return EXISTS not in link.edits or link.edits[EXISTS].time <= INITIAL


def may_change_record(theirs: Link, ours: Link) -> bool:
    """Return whether a link has anything that the merge would take without asking a person."""
    has_trusted_finding = theirs.found is not None and not theirs.found.has_gone_back
    return has_trusted_finding or not theirs.edits.items() <= ours.edits.items()


def as_finding(theirs: Link, ours: Link, id: str) -> Link:
    """Return the office's link, in which the site's row is no edit."""
    gaps.note_finding(ours, {EXISTS: False} | theirs.known, theirs.version, id, True, True)
    observation.note_event(ours, theirs.synced)
    corrections.await_merge(ours, id)
    return ours
