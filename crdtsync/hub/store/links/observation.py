"""Shows a link what its system's events say, and finds the edits in them.

With an exact log, an edit is a difference from the known values that is not the echo of a write.  For any other system,
`histories.py` derives the edits.
"""

from __future__ import annotations

import math
from typing import Any

from crdtsync.hub.kit.equality import equal
from crdtsync.hub.store.links import histories, pending_writes
from crdtsync.hub.store.links.edit import (
    ACCUMULATING,
    AS_IT_IS,
    EXISTS,
    NEVER,
    REMOVED,
    UNKNOWN,
    Edit,
    Rules,
    Snapshot,
    Time,
    Version,
    after_deletion,
    counts,
    first_time,
    is_dated,
    moved,
    next_edit,
    time_of,
)
from crdtsync.hub.store.links.link import TRY_AGAIN, Link, Written
from crdtsync.hub.store.links.snapshots import History, Summary


def observe(
    link: Link,
    rules: Rules,
    snapshot: Snapshot,
    version: Version,
    time: Time,
    *,
    current: bool = False,
    baseline: bool = False,
    own: bool = False,
    stale: bool = False,
) -> list[str] | None:
    """Take a snapshot.  Return the fields whose edits changed, or None if the snapshot adds nothing.

    It is `current` if it was just read from the system, a `baseline` if a backfill found it, and `own` if the hub
    wrote it.  For `stale`, see `Moment.is_stale`.
    """
    if link.doubted and version >= link.version:
        link.doubted.pop(EXISTS, None)
    if rules.history:
        history = histories.history_of(link)
        is_new = history.add(version, time, snapshot, current=current, baseline=baseline, stale=stale)
        return histories.recompute(link, rules) if is_new else None
    link.history = None
    if current or baseline:
        link.unechoed = None
    if version < link.version:
        late = {name: value for name, value in snapshot.items() if _is_newest_value(link, name, version)}
        link.versions |= dict.fromkeys(late, version)
        return _compare(link, rules, late, version, time, baseline, own) if late else None
    is_earlier = own and version > link.version and pending_writes.is_earlier_echo(link, snapshot, version)
    is_known_deletion = version == link.version and link.known == {EXISTS: False}  # an echo is observed twice
    if not (snapshot[EXISTS] or is_known_deletion):
        _forget_fields(link, rules, version, own)
    elif link.last_updates and snapshot[EXISTS]:
        link.last_updates = {}
    if link.versions or not link.known.keys() <= snapshot.keys():
        link.versions = {name: link.versions.get(name, link.version) for name in link.known if name not in snapshot}
    if version == link.version and not link.pending and snapshot.items() <= link.known.items():
        return None
    link.version = version
    if is_earlier:
        pending_writes.take_earlier_echo(link, snapshot)
        return []
    return _compare(link, rules, snapshot, version, time, baseline, own)


def _is_newest_value(link: Link, name: str, version: Version) -> bool:
    """Return whether a late event has the newest value of a field, because later events did not send the field."""
    existence = link.edits.get(EXISTS)
    if not link.known.get(EXISTS) or (existence is not None and existence.old is False):
        return False  # the event may be from before a deletion
    return name != EXISTS and (name not in link.known or link.versions.get(name, math.inf) < version)


def _forget_fields(link: Link, rules: Rules, version: Version, own: bool) -> None:
    """Forget the values of a row that the system has deleted."""
    for name in () if own else link.known.keys() & link.pending_versions.keys():
        _note_foreign_change(link, rules, name, link.known[name], None, version)
    link.known = {name: value for name, value in link.known.items() if name == EXISTS}
    # If the hub has created the record again before this echo, the deletion is no later than that creation.
    written = link.written.get(EXISTS, Written())
    deleted_by_hub_at = written.time if own and written.value is not None else None
    edits, link.edits = link.edits, after_deletion(link.edits, deleted_by_hub_at, rules.policies)
    _note_last_updates(link, edits)
    if own and link.was_deleted_by_hub and not (link.pending.get(EXISTS) or link.unechoed):  # else an insert follows
        link.written = {EXISTS: written}


def _note_last_updates(link: Link, edits: dict[str, Edit]) -> None:
    """Keep the times of the edits that a deletion has dropped.  They show whether the row had left a subset before."""
    existence = edits.get(EXISTS)
    created_at = existence.time if existence is not None and existence.old is None else NEVER  # for the first time
    times = ((name, edit.time) for name, edit in edits.items() if name not in link.edits)
    link.last_updates = link.last_updates | {name: time for name, time in times if is_dated(time) and time > created_at}


def _compare(
    link: Link, rules: Rules, snapshot: Snapshot, version: Version, time: Time, baseline: bool, own: bool
) -> list[str]:
    """Take over the values that differ from the known ones.  Return the fields in which that is an edit."""
    edited = []
    revived = link.known.get(EXISTS) is False
    deleted_at = max(time_of(link.edits.get(EXISTS)), link.last_seen(EXISTS)) if revived else NEVER
    for name, value in snapshot.items():
        old = link.known.get(name, UNKNOWN)
        if old is value or equal(old, value):
            continue
        link.known[name] = value
        if own and link.is_written_after(name, version):  # it is the echo of an earlier write
            continue
        if own or (baseline and _is_scanned_write(link, name, old, value)):
            pending_writes.end_pending(link, name, is_echoed=own)
            pending_writes.note_echo(link, name, value)
            continue
        _note_foreign_change(link, rules, name, None if old is UNKNOWN else old, value, version)
        if counts(policy := rules.policies.get(name), value):
            is_first = old is UNKNOWN and not revived
            edited_at = first_time(value, _after_return(link, time), baseline=baseline) if is_first else time
            seen = max(deleted_at, link.last_seen(name))
            old = None if old is UNKNOWN else old
            link.edits[name] = next_edit(
                policy, link.edits.get(name), old, value, edited_at, seen, at_branch=rules.at_branch
            )
            edited.append(name)
            if is_first and link.marks:
                link.marks.pop(name, None)
    for name in list(link.pending) if own else ():
        if not link.is_written_after(name, version):
            pending_writes.end_pending(link, name, is_echoed=name in snapshot)
    return edited


def _note_foreign_change(link: Link, rules: Rules, name: str, old: Any, new: Any, version: Version) -> None:
    """Correct what the hub expects of a field that the application has changed."""
    is_counter = rules.policies.get(name) == "sum"
    if is_counter and name in link.written:
        pending_writes.deny_rounding(link, name)
    if is_counter and name in link.refused:  # this change may have caused the refusal, so any total is tried again
        link.refused[name] = TRY_AGAIN
    if not link.is_written_after(name, version):
        pending_writes.end_pending(link, name, is_echoed=False)
    elif is_counter:
        link.pending[name] = moved(link.pending[name], old, new)
    elif equal(link.pending[name], new):
        pending_writes.expect_no_echo(link, name)


def _is_scanned_write(link: Link, name: str, old: Any, value: Any) -> bool:
    """Return whether a scan, which has no marks, shows a write of the hub that no echo has shown.

    Such a write is no longer pending if the file left the column out at the time that the echo was read.
    """
    if equal(link.pending.get(name, UNKNOWN), value):
        return True
    written = link.written.get(name)
    if name == EXISTS or old is UNKNOWN or written is None or written.stored != value:
        return False
    return written.time > max(written.seen, time_of(link.edits.get(name)))


def _after_return(link: Link, time: Time) -> Time:
    """Return an event's time, but none before the record's second creation, since the deletion would undo that."""
    existence = link.edits.get(EXISTS)
    return max(time, existence.time) if existence is not None and existence.old is False else time


def note_event(link: Link, received: Time, version: Version = -math.inf, ref: Any = None) -> None:
    """Note that the system has reported the record.  An event that is not late gives it the system's reference."""
    link.synced = received
    if ref is not None and version >= link.version:
        link.ref = ref


def note_successor(link: Link, key: str | None) -> None:
    """Note the record that an update has turned a row without a key into, if that is why the row has gone."""
    link.ref = key


def advance_to(link: Link, version: Version) -> None:
    """Note that the system's log has reached a version without a change of any field."""
    link.version = max(link.version, version)


def note_filter(link: Link, version: Version, *, matches: bool) -> None:
    """Note whether the row has matched the flow's filter in a version."""
    link.outside = None if matches else version


def rewind(link: Link, rules: Rules, snapshot: Snapshot) -> None:
    """Take what the system has, or nothing if it lacks the record, as no edit.  Its earlier edits stay."""
    for name in link.pending.keys() & link.written.keys():
        if rules.policies.get(name) == "sum":  # without an echo, the answer's total is not known to be a rounding
            pending_writes.deny_rounding(link, name)
    # If the record returns, only the change of a sum or a union counts.
    totals = {name: value for name, value in link.known.items() if rules.policies.get(name) in ACCUMULATING}
    link.known, link.pending, link.versions, link.intent = totals | snapshot, {}, {}, None
    link.doubted.pop(EXISTS, None)
    link.stamped_write, link.pending_versions, link.skipped, link.unechoed = None, {}, {}, None
    if rules.history:
        values = {name: [value] for name, value in link.known.items()}
        link.history = History(Summary(link.version, values, dict(link.edits)))


def rewind_shown(link: Link, rules: Rules, snapshot: Snapshot) -> None:
    """Rewind only the fields that a snapshot has.  The others are needed if the flow ever reads them again."""
    unread = link.known.keys() - snapshot.keys()
    known, pending = ({name: each[name] for name in unread & each.keys()} for each in (link.known, link.pending))
    places = {name: version for name, version in link.pending_versions.items() if name in pending}
    last_shown = {name: version for name, version in link.versions.items() if name in unread}
    rewind(link, rules, known | snapshot)
    link.pending, link.pending_versions, link.versions = pending, places, last_shown


def take_removal(link: Link, version: Version) -> None:
    """Note that the row is gone while its record lives on.  The system's edits stay, with its share of each counter."""
    rewind(link, AS_IT_IS, {EXISTS: False})
    link.version, link.written = version, {EXISTS: Written(False, False, REMOVED, REMOVED)}
