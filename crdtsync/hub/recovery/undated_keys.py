"""Asks which key a record is to have, if two systems have changed it and a gap hides which change was the later one.

A change that was found in a table was made by its time, but may be older.  Such a change overrules no other, so each
rival reaches the node that merges.  That node carries them out as they come, and keeps this question up to date.
The same holds without any gap for a system that dates only a record's last change, as a shop does.

Unlike a field, the key is not held meanwhile, because a row that awaits its key gets no updates.  A change of key
loses nothing, so the answer can still rename the record.
"""

from __future__ import annotations

from crdtsync.hub.config.routes import Route
from crdtsync.hub.mapping.pages import Arrival
from crdtsync.hub.records.flow_conflicts import result
from crdtsync.hub.records.record import Record
from crdtsync.hub.spec import Field
from crdtsync.hub.stages.merge.conflicts import Conflicts
from crdtsync.hub.stages.merge.policies import Candidate
from crdtsync.hub.store.links.edit import NEVER
from crdtsync.hub.store.logs import verifications
from crdtsync.hub.store.logs.site_renames import KeyEdit

KEY = "(key)"  # in place of a field
UNDATED = "Several systems have changed this row's key, and the hub cannot tell which change was the last."


def key_edit_of(route: Route, system: str, arrival: Arrival) -> KeyEdit:
    """Return an event's change of key, with the latest time at which it can have been made."""
    if route.rules.history and not route.exact and system == route.flow.system:
        return KeyEdit(system, arrival.time // 1 + 1 if route.is_shop else arrival.time, is_undated=True)
    return KeyEdit(system, arrival.time, route.exact and arrival.correlation == verifications.CORRELATION)


def review_key(conflicts: Conflicts, record: Record, former_key: str, edit: KeyEdit, unseen: KeyEdit | None) -> None:
    """Open, update or close the question about a record that `edit` has just renamed.

    `unseen` has given the record its `former_key`, and had not reached the system that has made the `edit`.
    """
    asked = conflicts.open_row(record, KEY)
    sides = {
        each["system"]: _side(each["system"], each["time"], each["value"]) for each in (asked or {}).get("sides", ())
    }
    if unseen is not None:
        sides[unseen.system] = _side(unseen.system, unseen.time, former_key)
    sides.pop(edit.system, None)
    rivals = [each for each in sides.values() if edit.is_undated or each.time > edit.time]
    is_in_doubt = asked or edit.is_undated or (unseen is not None and unseen.is_undated)
    if is_in_doubt and any(each.value != record.key for each in rivals):
        candidates = [*rivals, _side(edit.system, edit.time, record.key)]
        results = [result(record.name, KEY, {"hub": record.key}, each.value) for each in candidates]
        conflicts.open(record, KEY, Field(), "manual", candidates, UNDATED, results)
    else:
        conflicts.close(record, KEY, "lapsed", record.key, reason="A later change of the key settled it.")


def _side(system: str, time: float, key: str) -> Candidate:
    """A rename that an earlier release has noted names no system."""
    return Candidate(system or "hub", "", time, key, None, NEVER)
