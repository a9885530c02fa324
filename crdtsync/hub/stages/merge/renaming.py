"""Moves a record to another key, with its links, conflicts, map and ledgers.

A record whose key is taken before it has got its new one is *parked* under a key of the hub's own.  It has the version
0 there, so nothing delivers it, and it is not merged until it moves on.

A branch moves its own link later; see `store/logs/site_renames.py`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import product
from typing import Any, TypeVar

from msgspec.structs import replace

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit import codec
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.mapping.pages import Arrival
from crdtsync.hub.records.departures import Departure, note_departure
from crdtsync.hub.records.key_requests import follow_notice
from crdtsync.hub.records.merged import PARKING, Merged, Moved, StandIn, Winner, is_parking_key, next_version
from crdtsync.hub.records.places import Places, may_have_row
from crdtsync.hub.records.record import Destination, Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery import held_rows
from crdtsync.hub.recovery.undated_keys import key_edit_of, review_key
from crdtsync.hub.rules.extension import extension_of
from crdtsync.hub.rules.migrations.column_notes import load_notes
from crdtsync.hub.stages.merge import oversold
from crdtsync.hub.stages.merge.conflicts import Conflicts
from crdtsync.hub.stages.merge.lost_updates import lost_amounts, set_lost_amounts
from crdtsync.hub.stages.merge.policies import RESOLUTION
from crdtsync.hub.store import state
from crdtsync.hub.store.first_copies import has_read_all_rows
from crdtsync.hub.store.inventory import decisions
from crdtsync.hub.store.links import corrections, moves
from crdtsync.hub.store.links.edit import EXISTS, NEVER, Rules, Time, just_after
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.logs import dead_letters
from crdtsync.hub.store.logs.change_log import Change, ChangeKind
from crdtsync.hub.store.logs.copies import Rename
from crdtsync.hub.store.logs.site_renames import LAST_NOTICE, NOTICES, KeyEdit, Notice, numbered
from crdtsync.hub.store.pii import is_sealed

T = TypeVar("T", Link, Merged)

NO_RULES = Rules({}, history=False)  # for the link of a flow that was removed
NO_LINK = Link()


class Renamer:
    """Carries out the renames of one system's flow.  Use it in an atomic unit of work that merges nothing."""

    def __init__(self, source: Route, routes: Sequence[Route], *, is_answer: bool = False) -> None:
        """`routes` are those of its entity.  With `is_answer`, a person chooses the keys, and all systems follow."""
        self._system, self._prefix = (RESOLUTION, "") if is_answer else (source.flow.system, source.link_prefix)
        self._source, self._entity, self._fields = source, source.flow.entity, source.mapper.fields
        own = [route for route in routes if not route.flow.movements]
        self._outbound = [route for route in own if route.flow.outbound]
        local = (route for route in self._outbound if not route.rules.at_branch)  # only a branch writes its places
        self._one_way = [route for route in local if route.moves_rows and not route.two_way]
        self._linked = {route.link_prefix: route for route in own if route.flow.inbound}
        self._linked |= {route.link_prefix: route for route in self._outbound if route.two_way}

    def take_edit(
        self, work: Work, record: Record, key: str, arrival: Arrival, unseen: KeyEdit | None, answers: str = ""
    ) -> None:
        """Move a record whose key the system has changed.  `unseen` is a rename that its row had not got by then."""
        self.move(work, record, key, arrival, answers)
        review_key(Conflicts(work.state), work.record(self._entity, key), record.key, self._edit(arrival), unseen)

    def _edit(self, arrival: Arrival) -> KeyEdit:
        return key_edit_of(self._source, self._system, arrival)

    def move(self, work: Work, record: Record, key: str, arrival: Arrival, answers: str = "") -> None:
        """No record that exists may have the key.  `answers` is the id of a site's request for it."""
        target, layout = work.record(self._entity, key), work.entity(self._entity).layout
        notice = Notice(record.key, key, arrival.time, self._prefix, answers, target.merged.deleted_at)
        edit = self._edit(arrival)
        notice = replace(notice, renamed_by=edit.system, is_undated=edit.is_undated)
        remote = {prefix: work.link(record, prefix) for prefix in sorted(layout.elsewhere)}
        self._move_listed_edits(work, record, key)
        for route in (each for each in self._one_way if not Places(work, each).is_mirror):
            self._make_room(work, route, target, may_have_row(work, route, target))
            Places(work, route).follow(record.key, key, edit)
        for prefix in (each for each in layout.links if each not in remote):
            self.move_link(work, prefix, record, target, arrival, edit, is_source=prefix == notice.source)
            follow_notice(work, prefix, notice)
            if layout.branches and notice.source and prefix in self._linked:
                Places(work, self._linked[prefix]).note_vacated(record.key, key, self._system)
        record.inherited, target.inherited = {}, {}
        record.is_renamed = target.is_renamed = True
        version = Places(work, self._source).last_change
        work.entity(self._entity).renames.append(Rename(record.key, key, self._source.places, version))
        self._move_merged(work, record, target, arrival)
        for prefix, link in remote.items():
            self.notify(work, replace(notice, link=prefix), record, target, link)
        self._move_map(work, record, target)
        self._move_queued(work, record.key, target)
        oversold.follow_rename(work, record, target)
        if amounts := lost_amounts(work, record):
            set_lost_amounts(target, amounts)
            set_lost_amounts(record, {})
        if is_parking_key(record.key):
            self._remove(work, record)

    def discard(self, work: Work, parked: Record) -> None:
        """The system has deleted the row of a parked record."""
        for route in (*self._one_way, *self._linked.values()):
            if route.link_prefix in work.entity(self._entity).layout.elsewhere:
                self.notify(work, Notice(parked.key, "", link=route.link_prefix), parked, parked, NO_LINK)
            else:
                self.discard_row(work, route, parked)
        for mark in parked.merged.conflicts.values():
            parked.rows[state.OPEN_CONFLICTS + mark.id] = None
        for name in parked.merged.values:
            oversold.close(work, parked, name, "lapsed", None, reason="The record was deleted.")
        set_lost_amounts(parked, {})
        self._remove(work, parked)

    def _remove(self, work: Work, parked: Record) -> None:
        records = work.entity(self._entity)
        parked.dirty, parked.merged_changed, parked.to_merge, parked.delete = {}, False, False, True
        own = (prefix for prefix in records.layout.links if prefix not in records.layout.elsewhere)
        parked.rows |= {prefix + parked.key: None for prefix in (records.prefix, *own)}

    # -- the branches

    def refuse(self, work: Work, record: Record, request: str) -> None:
        """End the system's request with this id, so that its row gets the record's key back."""
        prefix = self._source.link_prefix
        notice = Notice(record.key, record.key, source=prefix, answers=request, link=prefix)
        if prefix in work.entity(self._entity).layout.elsewhere:
            self.notify(work, notice, record, record, work.link(record, prefix))
        else:
            follow_notice(work, prefix, notice)
        record.merged_changed = True

    def notify(self, work: Work, notice: Notice, record: Record, target: Record, link: Link) -> None:
        """Store a branch's notice, and the stand-ins for its links under both keys."""
        prefix, system = notice.link, work.entity(self._entity).layout.links[notice.link].system
        previous = work.get(LAST_NOTICE + system) or 0
        number = work.late[LAST_NOTICE + system] = next_version(previous, work.clock.time())
        versions = {each.key: each.merged.version for each in (record, target) if not is_parking_key(each.key)}
        inherited = None if prefix in record.apart or link == NO_LINK else link.pack({})
        notice = replace(notice, number=number, previous=previous, versions=versions, inherited=inherited)
        work.late[numbered(NOTICES, system, number)] = notice
        if not any(mark.kind for mark in target.merged.conflicts.values()):  # only they need the branch's row
            link = Link(edits=link.edits.copy(), marks=link.marks.copy())
        packed = None if link == NO_LINK else resealed(self._fields, link, target.key).pack({})
        record.merged.stand_ins[prefix] = StandIn(system, number)
        target.merged.stand_ins[prefix] = StandIn(system, number, packed)

    # -- the systems

    def discard_row(self, work: Work, route: Route, parked: Record) -> None:
        if Places(work, route).get(parked.key).location:
            self._make_room(work, route, parked, has_row=True)

    def _make_room(
        self, work: Work, route: Route, deleted: Record, has_row: bool, row: Mapping[str, Any] | None = None
    ) -> bool:
        """Returns whether the row of the deleted record that had the key is to be removed."""
        places = Places(work, route)
        if has_row and route.moves_rows and route.flow.deletes:
            places.doom(deleted.key, row)
            return True
        if places.get(deleted.key).location:
            places.release(deleted.key)
        return False

    def move_link(
        self,
        work: Work,
        prefix: str,
        record: Record,
        target: Record,
        arrival: Arrival,
        edit: KeyEdit,
        *,
        is_source: bool,
    ) -> None:
        """`is_source` says that the link's own system has taken the row away from the old key."""
        route = self._linked.get(prefix)
        link, other = resealed(self._fields, work.link(record, prefix), target.key), work.link(target, prefix)
        if route is not None:
            held_rows.end_finding(target, route, other)
        has_row = link.may_exist or self._may_have_unlinked_row(work, route, record)
        has_row |= route is not None and bool(Places(work, route).get(record.key).location)  # or it may be back soon
        has_other_row = other.may_exist or self._may_have_unlinked_row(work, route, target)
        if link == NO_LINK and other == NO_LINK and not (has_row or has_other_row):
            return
        if route is not None and self._make_room(work, route, target, has_other_row, other.known):
            other = Link()
            work.moved_links.append((prefix, target.key, PARKING))  # no record takes the result of a write to it
        if route is None or is_source or (has_row and (route.moves_rows or not route.two_way)):
            moved = link
            left = self._vacated(link, arrival) if is_source else self._left_behind(work, route, record.key, link)
            work.moved_links.append((prefix, record.key, target.key))
            if route is not None:
                extension_of(route).follow_rename(work, route, record, target)
                Places(work, route).follow(record.key, target.key, edit)
        else:  # the rows stay under their keys and get their new records' values, so only the edits move
            moved = moves.with_edits(other if other.may_exist else Link(other.version), link.edits)
            left = moves.with_edits(record.links[prefix], {})
        corrections.await_merge(moved, "")
        corrections.await_merge(left, "")
        record.links[prefix], target.links[prefix] = left, moved
        record.dirty[prefix] = target.dirty[prefix] = NO_RULES if route is None else route.rules

    def _may_have_unlinked_row(self, work: Work, route: Route | None, record: Record) -> bool:
        """Whether a former one-way copy may have the record's row, which its backfill has yet to reach."""
        if route is None or not route.moves_rows or route.link_prefix == self._prefix:
            return False
        holder, merged = decisions.holder_of(work.state, route.flow), record.merged
        if holder.copy is None or has_read_all_rows(work.state, holder):
            return False
        if holder.is_prepared and work.link(record, route.link_prefix).known:  # until then, links are outdated
            return False
        if Places(work, route).get(record.key).location:
            return True
        is_deletion_due = merged.version > 0 and merged.moved is None and merged.version >= holder.copy.delivered_until
        return (merged.exists or is_deletion_due) and not decisions.own_rows(work.state, route.flow, [record.key])

    def _vacated(self, link: Link, arrival: Arrival) -> Link:
        events_follow_record = self._source.rules.history and arrival.event.aliases  # even the late ones
        return moves.vacated(link, NO_LINK.version if events_follow_record else arrival.version, arrival.time)

    def _left_behind(self, work: Work, route: Route | None, key: str, link: Link) -> Link:
        """Return the link that another system keeps under the old key.

        If the record's row has never come to the key, its version says nothing of the key.  An earlier row may have
        left the key since, whose events must not create a record when they are read again.
        """
        if route is None or not (places := Places(work, route)).get(key).location or places.last_change is None:
            return Link(link.version)
        return Link(max(link.version, places.last_change))

    # -- the record

    def _move_merged(self, work: Work, record: Record, target: Record, arrival: Arrival) -> None:
        merged, system = resealed(self._fields, record.merged, target.key), self._system
        former = merged.moved or Moved(record.key, merged.version, self._prefix)
        version = next_version(max(former.version, target.merged.version), work.clock.time())
        merged = replace(merged, time=arrival.time, correlation=arrival.correlation, traces=[], stand_ins={})
        merged.inputs, merged.mirrored, merged.last_settled = held_rows.decisions(merged), None, None
        if is_parking_key(target.key):
            merged.version, merged.exists, merged.moved = 0, False, former
        else:
            merged.version, merged.exists, merged.moved = version, True, None
            displaces = target.merged.moved is not None and is_parking_key(target.merged.moved.key)
            self._log(work, target.key, merged, "rename", arrival, former).displaces = displaces
        if not (is_parking_key(record.key) or is_parking_key(target.key)):
            self._log(work, record.key, merged, "vacate", arrival, Moved(target.key, version))
        record.merged = Merged(version, arrival.time, arrival.correlation, deleted_at=arrival.time)
        record.merged.winners, record.merged.moved = {EXISTS: Winner(system, arrival.time)}, Moved(target.key, version)
        record.merged.inputs = dict(merged.inputs)
        target.merged, record.merged_changed, target.merged_changed = merged, True, True
        if self._fields.ledgers:
            note_departure(work, self._entity, record.key, Departure(version, arrival.time, target.key))

    def _log(self, work: Work, key: str, moved: Merged, kind: ChangeKind, arrival: Arrival, other: Moved) -> Change:
        system, transaction = self._system, arrival.event.transaction
        change = Change(key, moved.version, kind, arrival.time, system, transaction, arrival.correlation, {}, {})
        change.values, change.was_withdrawn = dict(moved.values) if kind == "rename" else None, moved.withdrawn
        change.other_key, change.other_version = other.key, other.version
        work.entity(self._entity).changes.append(change)
        return change

    def _move_map(self, work: Work, record: Record, target: Record) -> None:
        """Movements that were posted to the new key before the record came stay there."""
        stored, fields = work.state.bucket.map(record.name), self._fields
        names = fields.stored_ledgers | {name for name in fields.totals if stored.ledger(name).exists}  # not moved yet
        record.delete = True
        if target.merged.exists:
            target.updates = {name: value for name, value in target.merged.values.items() if name not in names}
        for name in fields.ledgers:
            record.ledgers_to[name] = Destination(target.name, name if name in names else fields.totals[name][0])

    def _move_queued(self, work: Work, key: str, target: Record) -> None:
        """The record's open conflicts, and the dead letters of its deliveries."""
        for mark in target.merged.conflicts.values():
            if mark.kind and (row := work.get(state.OPEN_CONFLICTS + mark.id)):
                target.rows[state.OPEN_CONFLICTS + mark.id] = row | {"key": target.key}
        self.move_letters(work, key, target)

    def _move_listed_edits(self, work: Work, record: Record, key: str) -> None:
        """Otherwise an edit that a migration has overtaken is reported again.  Call it before the links move."""
        copies = [route for route in self._outbound if route.two_way and route.flow.table_like]
        for model in sorted({route.flow.table_like for route in copies}):
            for note, route in product(load_notes(work.state, model, self._entity), copies):
                if (edit := work.link(record, route.link_prefix).edits.get(note.field)) is None:
                    continue
                old, new = (note.report_id(route.flow.link, each, edit.time) for each in (record.key, key))
                if work.get(note.listed_key(old)):
                    work.late[note.listed_key(old)], work.late[note.listed_key(new)] = None, True
                    _move_letter(work, old, new, key)

    def move_letters(self, work: Work, key: str, target: Record) -> None:
        elsewhere = work.entity(self._entity).layout.elsewhere
        for route in (each for each in self._outbound if each.link_prefix not in elsewhere):
            old, new = (dead_letters.delivery_id(route.flow, each) for each in (key, target.key))
            _move_letter(work, old, new, target.key)


def _move_letter(work: Work, old_id: str, id: str, key: str) -> None:
    if letter := work.get(state.DEAD_LETTERS + old_id):
        work.late[state.DEAD_LETTERS + old_id] = None
        work.late[state.DEAD_LETTERS + id] = letter | {"id": id, "key": key}


def resealed(fields: Fields, struct: T, key: str) -> T:
    """Personal data is sealed for its record's key, and has to stay equal to what the next event brings."""
    if not fields.personal:
        return struct
    plain = _reseal(fields, codec.unpack(codec.pack(struct)), key, "")
    return codec.decoder(type(struct))(codec.pack(plain))


def _reseal(fields: Fields, item: Any, key: str, field: str) -> Any:
    if isinstance(item, dict):
        personal = fields.personal
        return {name: _reseal(fields, each, key, name if name in personal else field) for name, each in item.items()}
    if isinstance(item, list):
        return [_reseal(fields, each, key, field) for each in item]
    is_bound = field and (is_sealed(item) or fields.is_placeholder_with_key(field, item))
    return fields.resealed(key, field, item) if is_bound else item


def dated_after(link: Link, free_since: Time) -> Link:
    """Return a new row's link with edits that count, although the key's former record has left after they were made."""
    if free_since == NEVER:
        return link
    earliest = just_after(free_since)
    return replace(
        link, edits={name: replace(each, time=max(each.time, earliest)) for name, each in link.edits.items()}
    )
