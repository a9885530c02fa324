"""Reads the echoes of the hub's own writes with care while a system's log has a gap that is not verified yet.

An echo shows the whole row, and so also what has happened in the gap.  A missed edit of a field that the hub has once
written would pass for the hub's own, and be undone.  A value that a restore has reverted would pass for a trigger's
edit, and reach every system although the decision waits for a person.  Both are left for verification to find.

A log that has lost writes may also have lost an echo.  The next event then shows the hub's value, which must not pass
for an edit: it would be dated now, and win against the edits that have followed it.  A cascade, a migration or a held
deletion loses no write, so an unmarked change in such a gap is an edit, whatever its values are.

A stock level must not even pass for a count, which would supersede the sales that are still on their way.  Where the
hub cannot tell whether it has written a level, the edit is marked, and `merge/doubted_counts.py` asks a person.

A hub that was restored finds the edits of its lost time in the rows, or as echoes, and cannot tell when they were made.
They are dated at the time of its state, so that they lose to every edit that a log still has.  An echo is dated just
before that, since a row can have a later value that was never delivered.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import chain
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.store.links.edit import (
    BEFORE_INITIAL,
    BLANK,
    COPIED,
    EXISTS,
    INITIAL,
    NEVER,
    TICK,
    UNKNOWN,
    EchoedEdit,
    Edit,
    Snapshot,
    Time,
    time_of,
)
from crdtsync.hub.store.links.link import Link, Written
from crdtsync.hub.store.logs import verifications
from crdtsync.hub.store.logs.change_log import ChangeLog, Span
from crdtsync.hub.store.logs.verifications import OpenGap

LOOK_BACK = 3600  # s before a gap was noticed, from which the change log is searched for the hub's values


def open_gap(work: Work, route: Route) -> OpenGap | None:
    """None also for a flow that has no echoes."""
    return verifications.open_gap(work.state, route.flow.name) if route.two_way else None


def claim_amounts(echo: Snapshot, link: Link, record: Record, names: list[str]) -> None:
    """Mark these ledgers and sums as the hub's if an echo changes them, although the link knows of no such write.

    The node that made it may have died before the link had replicated.  As an edit, the amount would count twice.
    """
    for name in echo.keys() & names - link.written.keys():
        if link.known.get(name, UNKNOWN) != echo[name] and (name in link.known or name in record.merged.values):
            link.written[name] = Written()


def note_echoed_edits(record: Record, prefix: str, before: dict[str, Edit]) -> None:
    """Note the edits that an echo has added to a link's edits `before`, so that `merge/reunion.py` can undo them."""
    edits = record.links[prefix].edits
    if edits.get(EXISTS) != before.get(EXISTS):
        return  # a forgotten creation, which needs its values
    for name, edit in edits.items():
        replaced, noted = before.get(name), record.echoed.get((prefix, name))
        if edit != replaced and edit.time > INITIAL:
            if noted is not None and replaced is not None and noted.time == replaced.time:
                replaced = noted.replaced
            record.echoed[prefix, name] = EchoedEdit(prefix, name, edit.time, replaced)


def certain_part(work: Work, route: Route, record: Record, echo: Snapshot, gap: OpenGap) -> Snapshot:
    """The fields of an echo whose values cannot come from the gap, or are edits in any case."""
    link = work.link(record, route.link_prefix)

    def is_certain(name: str) -> bool:
        written = link.written.get(name)
        if name == EXISTS or name not in link.known or (written is None and not gap.may_have_gone_back):
            return True
        if 0 < gap.state_time < link.doubted.get(name, NEVER):  # the log has shown the level since the gap
            return True
        expected = [values.get(name, UNKNOWN) for values in (link.known, link.pending, record.merged.values)]
        if echo[name] in expected or (written is not None and echo[name] == written.stored):
            return True
        if gap.has_unknown_writes or written is None:
            return False
        # The log has every write, so the value is the hub's unless a cascade, a load or a migration has set it.
        if route.rules.policies.get(name) == "sum":
            return not gap.may_have_gone_back
        return any(each.get(name, UNKNOWN) == echo[name] for each in _values_from_elsewhere(work, route, record, gap))

    return {name: value for name, value in echo.items() if is_certain(name)}


@contextmanager
def still_awaiting(link: Link, certain: Snapshot) -> Iterator[None]:
    """Keep the fields pending that are not in the `certain` part of an echo, so that they are not written again."""
    values = {name: value for name, value in link.pending.items() if name not in certain}
    versions = {name: version for name, version in link.pending_versions.items() if name in values}
    yield
    link.pending |= values
    link.pending_versions |= versions


def forgotten_writes(route: Route, echo: Snapshot, link: Link) -> Snapshot:
    """The values of an echo that a restored hub does not know it has written.  Ask before the link takes the echo."""
    return {
        name: value
        for name, value in echo.items()
        if name != EXISTS and route.rules.policies.get(name, "lww") == "lww"
        if value not in (link.known.get(name, UNKNOWN), link.pending.get(name, UNKNOWN))
    }


def note_forgotten_writes(
    link: Link, others: list[Link], record: Record, values: Snapshot, gap: OpenGap, *, is_insert: bool
) -> list[str]:
    """They take the place of the system's earlier edits, which they have overwritten.  Returns their fields.

    The echo of an update also shows the fields that it has not set.  If the log has lost writes, such a value may be an
    edit in that system, so it is left out of `Link.only_copied`.
    """
    existence = link.edits.get(EXISTS)
    returned_at = existence.time if existence is not None and existence.old is False else NEVER
    time = max(gap.state_time - TICK, record.merged.deleted_at + TICK, returned_at)  # a deletion voids earlier edits
    for name, value in values.items():
        link.take_echo(name, value)
        is_outdated = any(_shows_first_value(other, name, gap) for other in others)
        link.edits[name] = Edit(BLANK if is_outdated else time, value, None, NEVER)
        link.forgotten[name] = link.edits[name].time
        if is_insert or gap.is_log_whole:
            link.only_copied[name] = link.edits[name].time
        else:
            link.only_copied.pop(name, None)
    return list(values)


def remembered_writes(echo: Snapshot, link: Link) -> dict[str, Edit]:
    """The edits that replace forgotten writes once the echo of a pending one follows.  Ask before the link takes it.

    A link knows only the last write of a field, so the unread echo of an earlier one has passed for a forgotten write.
    The last write keeps the time of the edit that it comes from, and so loses to those that the hub had yet to deliver.
    """
    edits = {}
    for name in link.pending.keys() & link.written.keys() & echo.keys():
        written = link.written[name]
        if echo[name] == link.pending[name] == written.stored and link.is_forgotten_write(name):
            edits[name] = Edit(written.time, written.value, None, NEVER)
    return edits


def _shows_first_value(link: Link, name: str, gap: OpenGap) -> bool:
    """As from a backfill that has run before the hub learned of its restore.  The row is newer than any echo."""
    return link.synced > gap.state_time and name in link.edits and link.edits[name].time == INITIAL


def backdate_forgotten_creation(link: Link, record: Record) -> None:
    """The row is a copy, so it is no rival of the original, and loses to the record's first deletion."""
    if link.edits[EXISTS].value and record.merged.deleted_at == NEVER:
        link.edits[EXISTS].time = COPIED


def backdate_missed_creation(link: Link, gap: OpenGap) -> None:
    """An update has shown the row before verification could.  Its insert was in the lost time, and gets its start.

    So the return of a deleted row, which may be the hub's own doing, loses to a deletion that another system has made.
    """
    existence = link.edits[EXISTS]
    if existence.value and existence.old is None and gap.state_time:
        existence.time = min(existence.time, gap.state_time)
    elif existence.value and existence.old is False and gap.hides_edits and gap.has_unknown_writes:
        existence.time = min(existence.time, existence.after + TICK)


def backdate_forgotten_insert(route: Route, link: Link, record: Record, names: list[str]) -> None:
    """The hub has only copied these values, so they must not beat a shop's later ones.

    Such an edit can have the start of their second, or no time at all if a backfill or a verification has found it.
    """
    for name in names:
        if NEVER < record.merged.deleted_at < link.edits[name].time // 1:
            continue  # the record was created again.  A deletion in that second may have followed the insert
        if name == EXISTS:
            link.edits[name].time = COPIED
        elif route.rules.policies.get(name, "lww") == "lww":
            link.edits[name] = Edit(BEFORE_INITIAL, link.edits[name].value, None, NEVER)


def _is_edited_since_restore(link: Link, name: str, gap: OpenGap) -> bool:
    """Then the log has shown the field after the gap.  Its next value is an edit, even if another system has it too."""
    edit = link.edits.get(name)
    if edit is None or not gap.state_time or link.synced < gap.since:
        return False
    return edit.time > max(gap.state_time, edit.after + TICK)  # one that was found in a row has no later time


def _is_ahead_of_record(route: Route, record: Record, link: Link, name: str) -> bool:
    """Return whether the system has a later edit of the field than the record, which is yet to be merged.

    The merge comes at the end of the page, or on another node.  Until then the record has the value from before that
    edit, and a return to it is the system's next edit.
    """
    if time_of(link.edits.get(name)) <= record.merged.time_of(name):
        return False
    awaits_other_node = link.unmerged not in ("", record.merged.inputs.get(route.flow.link))
    return awaits_other_node or record.edited is None or name in record.edited


def take_lost_echoes(work: Work, route: Route, record: Record, snapshot: Snapshot, gap: OpenGap, type: str) -> bool:
    """Note the values of a snapshot that the hub has probably written.  Returns whether there are any."""
    link, merged = work.link(record, route.link_prefix), record.merged.values
    if not snapshot[EXISTS]:
        return _take_lost_creation(link)
    may_be_ours = link.may_exist and not link.known.get(EXISTS) and type != "insert"  # the hub has set out to create it
    written = link.written.keys() & (snapshot.keys() - {EXISTS} if may_be_ours else merged.keys())
    if gap.is_only_of_table and not may_be_ours:  # its increments were answered, and `counters.py` has taken them
        written = {name for name in written if route.rules.policies.get(name) != "sum"}
    unsure = {
        name: value
        for name, value in snapshot.items()
        if name in written and link.known.get(name, UNKNOWN) not in (value, merged.get(name))
        if not link.is_forgotten_write(name)  # the log has shown that, and so all that follows it
        if name in link.pending or not _is_edited_since_restore(link, name, gap)
        if name in link.pending or not _is_ahead_of_record(route, record, link, name)
    }
    ours = {name for name in unsure if unsure[name] == link.pending.get(name, UNKNOWN)}
    ours |= {name for name in unsure if unsure[name] in _unechoed_values([merged], link, name)}
    others = unsure.keys() - ours - (route.mapper.fields.ledgers if _can_doubt(work, record) else set())
    changes = list(_values_from_elsewhere(work, route, record, gap)) if others else []
    ours |= {name for name in others if unsure[name] in _unechoed_values(changes, link, name)}
    is_copy = may_be_ours and _is_copy(route, link, gap, len(ours), len(written))
    if may_be_ours and not (is_copy or record.merged.exists):
        return False  # the row creates the record again, which needs all of its values
    for name in ours:
        link.take_echo(name, unsure[name])
    if is_copy:
        # The other values are edits.  As a row's first values they would lose, and the row would count as a new one.
        link.take_echo(EXISTS, True)
        for name in written - ours:
            link.take_echo(name, link.pending.get(name, merged.get(name)))
    return is_copy or bool(ours)


def _unechoed_values(changes: list[Snapshot], link: Link, name: str) -> list[Any]:
    """Return the values of a field that the hub may have written without seeing an echo.

    The hub writes changes in order.  So if the last write has had its echo, a return to that value or to an earlier one
    is the system's own edit.
    """
    values, written = [change[name] for change in changes if name in change], link.written[name]
    has_had_echo = bool(link.known.get(EXISTS)) and written.seen == written.time != NEVER
    while has_had_echo and written.value in values:
        del values[: values.index(written.value) + 1]
    return values


def _is_copy(route: Route, link: Link, gap: OpenGap, matching: int, written: int) -> bool:
    """Whether a row is the one that the hub has set out to create.  It has `matching` of the `written` values.

    With shared keys it can be the application's own, if the hub's insert has failed or the database has lost it.
    """
    if route.mapper.fields.entity.ids == "local":
        return True
    if link.pending.get(EXISTS) and link.synced:  # the insert was answered
        return matching > 0 or gap.kinds == ["lost"]
    return 0 < written <= 2 * matching


def doubt_counts(work: Work, route: Route, record: Record, names: list[str], gap: OpenGap) -> None:
    """Mark the edits of these ledgers, which have just been found, if the hub may have written their levels."""
    link = work.link(record, route.link_prefix)
    for name in names if _can_doubt(work, record) and gap.hides_edits else ():
        edit = link.edits[name]
        edit.time = link.doubted[name] = link.synced if edit.time <= gap.state_time else edit.time


def doubt_first_values(work: Work, route: Route, record: Record, names: list[str], gap: OpenGap) -> None:
    """A failed node may have copied a row that is new to this one.  Unknown values there may be recent edits."""
    if gap.state_time or not (_can_doubt(work, record) and _hides_writes(work, route, gap)):
        return
    link = work.link(record, route.link_prefix)
    for name in (name for name in names if name != EXISTS and route.rules.policies.get(name, "lww") == "lww"):
        edit = link.edits[name]
        earlier = chain([record.merged.values], _values_from_elsewhere(work, route, record, gap))
        if edit.time == INITIAL and all(values.get(name, UNKNOWN) != edit.value for values in earlier):
            edit.time = link.doubted[name] = link.synced


def date_first_values(route: Route, link: Link, record: Record, names: list[str], gap: OpenGap) -> None:
    """A backfill that a restored hub resumes also finds edits of its lost time.  They must beat the echoes."""
    for name in (name for name in names if name != EXISTS and route.rules.policies.get(name, "lww") == "lww"):
        if link.edits[name].time == INITIAL and _is_new_since_restore(record, name, gap):
            link.edits[name].time = gap.state_time


def date_first_nulls(writer: Route, link: Link, record: Record, names: list[str], gap: OpenGap, time: Time) -> None:
    """Date the nulls like the other values of a row whose creation a restored hub has lost.

    A first null usually loses to any value.  But this row may have had a value that a person has cleared since, so
    `merge/undated.py` has to see the null.
    """
    for name in (name for name in names if name != EXISTS and writer.rules.policies.get(name, "lww") == "lww"):
        if link.edits[name].time == BLANK and writer.mapper.sends(name) and _is_new_since_restore(record, name, gap):
            link.edits[name].time = time


def _is_new_since_restore(record: Record, name: str, gap: OpenGap) -> bool:
    """Whether the restored state had no value of a field, or one that an edit or an echo has replaced."""
    winner = record.merged.winners.get(name)
    return winner is None or winner.time >= gap.state_time - TICK


def _can_doubt(work: Work, record: Record) -> bool:
    """A hub of format 1 refuses a link with the mark."""
    return work.entity(record.entity).layout.format >= 2


def _hides_writes(work: Work, route: Route, gap: OpenGap) -> bool:
    return gap.at_takeover and not verifications.is_compared(work.state, route.flow.name, route.fingerprint, gap)


def _values_from_elsewhere(work: Work, route: Route, record: Record, gap: OpenGap) -> Iterator[Snapshot]:
    """What the hub may have written.  A write that was not confirmed before a crash has left no trace in the link."""
    log = ChangeLog(work.state)
    spans = [Span(record.key), *log.spans(record.entity, record.key)]
    for entry in log.entries(record.entity, since=gap.since - LOOK_BACK, mentioning={span.key for span in spans}):
        change = entry.change
        if change.system != route.flow.system and change.new and any(span.covers(change) for span in spans):
            yield change.new


def _take_lost_creation(link: Link) -> bool:
    """A row that the hub has created was deleted.  Verification asks first if the write may have been lost instead."""
    if not link.pending.get(EXISTS):
        return False
    link.take_echo(EXISTS, True)
    link.pending = {}
    return True
