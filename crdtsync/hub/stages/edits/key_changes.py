"""Carries out what follows when a system's row has left its key.

That touches several records, so it is an atomic unit of work of its own: the page is committed up to the event, and
goes on afterwards.  Consecutive changes of different keys share such a unit.

A record's key and its existence change independently, so the order in which two logs are read decides nothing:

- A deleted record keeps its row when that changes its key, so the deletion reaches the row there.
- A renamed record keeps its place when its row is deleted under the old key, so it gets a row that is inserted again.

Until it has read the change, the hub writes to the old key, which another row may have by then.  The log shows the
order of the two.  So such an update is sent again, and its echo is no edit of the other row, which gets its value back.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence

from msgspec import Struct
from msgspec.structs import replace

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.equality import equal_fields
from crdtsync.hub.mapping.pages import Arrival, Invalid, Reading
from crdtsync.hub.records.key_requests import (
    is_provisional,
    open_request,
    provisional_key,
    request_rename,
    withdraw_request,
)
from crdtsync.hub.records.merged import is_parking_key, parking_key
from crdtsync.hub.records.places import Places, present_key
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.sent_moves import SentMoves
from crdtsync.hub.records.stored import read_link
from crdtsync.hub.records.unmerged import is_merged, new_edits
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.presence import last_contact
from crdtsync.hub.stages.edits import aliases
from crdtsync.hub.stages.edits.overlaps import is_news, note_survivor, rows_key
from crdtsync.hub.stages.merge.conflicts import Conflicts
from crdtsync.hub.stages.merge.contested_deletions import is_about_edits
from crdtsync.hub.stages.merge.renaming import Renamer
from crdtsync.hub.store import state
from crdtsync.hub.store.links import assumptions, moves, observation, pending_writes
from crdtsync.hub.store.links.edit import EXISTS, NEVER, Snapshot
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.logs import dead_letters

log = logging.getLogger("crdtsync.hub")

SHOP_SECOND = 1.0  # a shop dates a change at the start of its second


class Located(Struct, gc=False):
    keys: list[str]  # of the records that get the event's snapshot
    replaced: list[str] = []  # of records whose rows have left, where that is no rename
    rest: tuple[str, Snapshot] | None = None  # another row, which is alone under the old key now
    refusal: Invalid | None = None  # why the record has not got its new key
    is_placed: bool = False  # the event is about places, so a deletion needs `KeyChanges.finish_deletion`
    is_renamed: bool = False


def finish_unechoed_move(work: Work, route: Route, key: str, to: str) -> None:
    """Do what the echo of the hub's move of a row would have done, or of its deletion if `to` is empty.

    A new record with a deleted one's key inherits the link, and would be deleted if that still claimed the row.
    """
    places, is_logged_deletion = Places(work, route), route.two_way and route.exact and not to
    for record in work.records(route.flow.entity, places.records_at(key)) if is_logged_deletion else ():
        link = work.link(record, route.link_prefix)
        pending_writes.take_echo(link, EXISTS, True)  # that of the creation may be lost too
        observation.observe(link, route.rules, {EXISTS: False}, link.version, work.clock.time(), own=True)
        record.dirty[route.link_prefix] = route.rules
    places.finish_move(key, to)


class KeyChanges:
    def __init__(self, route: Route, routes: Sequence[Route]) -> None:
        """`routes` are those of its entity."""
        self._route, self._entity, self._renamer = route, route.flow.entity, Renamer(route, routes)
        writers = [each for each in routes if each.flow.outbound and each.link_prefix == route.link_prefix]
        self._gets_deletions = route.moves_rows and not route.flow.is_keyless and any(w.flow.deletes for w in writers)

    def rename(self, work: Work, reading: Reading, record_key: str, key: str) -> Located | None:
        """None if the record is deleted, or the new key is that of an erased one."""
        arrival, places = reading.arrival, Places(work, self._route)
        self._merge_first(work, arrival, record_key, key)
        record, holder = work.record(self._entity, record_key), work.record(self._entity, key)
        if holder.merged.erased or not (record.merged.exists or is_parking_key(record_key)):
            return None
        if holder.merged.exists and self._link(work, key).exists and places.system_key(key) == key:
            self._renamer.move(work, holder, parking_key(key, holder.merged.version), arrival)
        unseen = places.get(record_key).key_edit
        location = self._note_new_location(work, arrival, record_key, key)
        if holder.merged.exists:
            places.put(key, replace(places.get(key), claimed=True))
            located = Located([record_key], refusal=self._collision(record_key, key))
        else:
            self._renamer.take_edit(work, record, key, arrival, unseen)
            located = Located([key], is_renamed=True)
        work.end_step(atomic=True)
        if is_parking_key(record_key):
            work.flush(atomic=True)
            work.record(self._entity, key).touch(None)  # with what other systems have edited meanwhile
        self._return_parked(work, location, arrival)
        return located

    def request(self, work: Work, arrival: Arrival, record_key: str, key: str, newcomer: str = "") -> Located:
        """Ask the office for the rename.  Until it answers, the row's events go to the record under its old key.

        `newcomer` is the provisional key of a new row that has shared the old key, and stays there.
        """
        self._merge_first(work, arrival, record_key, key)
        unseen = Places(work, self._route).get(record_key).key_edit
        location = self._move_only_row(work, arrival, record_key, key)
        request_rename(work, self._route.link_prefix, record_key, key, arrival, unseen)
        if newcomer:
            work.late[rows_key(self._route.link_prefix, record_key)] = None
            self._place_new_row(work, arrival, newcomer, location)
        work.flush(atomic=True)
        return Located([record_key], is_renamed=True)

    def may_have_sent_insert(self, work: Work, key: str) -> bool:
        """Return whether other sites may have a new row of this branch, although the office has not confirmed it.

        If they cannot, the row needs no rename.  Its first key may then be one that other sites use for drafts too.
        """
        record, link = work.record(self._entity, key), self._link(work, key)
        (stored,) = work.state.rows.packed(self._route.link_prefix, [key])
        insert = link.edits.get(EXISTS)
        if stored is None or insert is None or not link.exists or self._is_deleted(work, key):
            return False
        is_stored = read_link(stored, record.merged).edits.get(EXISTS) == insert
        return is_stored and insert.time <= last_contact(work.state)

    def follow_deleted(self, work: Work, arrival: Arrival, record_key: str, key: str) -> Located | None:
        """Note the new key of a row whose record is deleted.  Return None if the row is not to be deleted."""
        if not self._gets_deletions or arrival.event.own or not self._is_deleted(work, record_key):
            return None
        self._merge_first(work, arrival, record_key, key)
        # A source that cannot report a rename may have made the same one, as a deletion and a creation.
        has_successor = work.record(self._entity, key).merged.exists and not self._link(work, key).known.get(EXISTS)
        if has_successor or not self._is_deleted(work, record_key):
            return None
        location = self._move_only_row(work, arrival, record_key, key)
        pending_writes.note_missed_deletion(self._link(work, record_key))
        work.record(self._entity, record_key).dirty[self._route.link_prefix] = self._route.rules
        work.flush(atomic=True)
        self._return_parked(work, location, arrival)
        return Located([record_key])

    def follow_doomed(self, work: Work, arrival: Arrival, old_key: str, key: str) -> bool:
        """Do the same if another record has the deleted one's key by now.  Return whether the row is still to go."""
        places = Places(work, self._route)
        if not (self._route.exact and places.get(old_key).doomed) or arrival.event.own:
            return False
        work.flush()
        if places.is_moving(key) or work.record(self._entity, key).merged.exists or self._link(work, key).may_exist:
            return False
        places.finish_move(old_key, key)
        self.note_departure(work, old_key, arrival, key)
        work.flush(atomic=True)
        return True

    def place_forgotten_row(self, work: Work, arrival: Arrival, key: str) -> None:
        """Take the echo of a forgotten insert for the row of the record that has left its key since.

        The rename knew of no row.  So the row would be deleted with its edits, only because its log was read second.
        """
        places, route = Places(work, self._route), self._route
        if not (route.exact and route.two_way and route.moves_rows and work.entity(self._entity).layout.moves_records):
            return
        if (present := present_key(work, self._entity, key)) is None or present == key:
            return
        left, link = self._link(work, key), self._link(work, present)
        has_row = left.may_exist or link.may_exist or link.known or places.is_moving(key) or places.is_moving(present)
        is_older = work.record(self._entity, present).merged.time_of(EXISTS) <= arrival.time
        if is_older and not has_row and is_news(route, left, arrival):
            work.flush()
            places.relocate(present, key)
            work.flush(atomic=True)

    def _is_deleted(self, work: Work, key: str) -> bool:
        """Return whether a record is deleted, and no insertion of this system's is waiting to be merged."""
        record, link = work.record(self._entity, key), self._link(work, key)
        merged = record.merged
        if merged.exists or merged.moved is not None or merged.deleted_at == NEVER:
            return False
        if merged.open_conflict(EXISTS) and not is_about_edits(Conflicts(work.state).open_row(record, EXISTS)):
            return False  # the row may be a new one
        name = self._route.flow.link
        return is_merged(merged, name, link) or EXISTS not in new_edits(link, (merged.taken or {}).get(name, {}))

    def _move_only_row(self, work: Work, arrival: Arrival, record_key: str, key: str) -> str:
        """Note a row's new key, while its record and any other row there stay.  Return the key that it has left."""
        places = Places(work, self._route)
        is_shared = key != record_key and places.records_at(key) == [key] and self._link(work, key).exists
        location = self._note_new_location(work, arrival, record_key, key)
        if is_shared:  # as while one statement shifts keys
            places.put(key, replace(places.get(key), records=(key, record_key)))
        return location

    def keep_place(self, work: Work, arrival: Arrival, key: str) -> bool:
        """Return whether a record keeps its place, since its row is deleted before another system's rename got there.

        `stages/outbound/moves.py` ends the place, once the log shows that no row has been inserted again.
        """
        route, places = self._route, Places(work, self._route)
        place = places.get(key)
        if not (place.renamed_at and route.exact and route.moves_rows) or arrival.event.own or is_parking_key(key):
            return False
        row = places.get(place.location)
        is_hubs_to_move = not (row.claimed or row.carried or open_request(work, route.link_prefix, key))
        if row.records != (key,) or not is_hubs_to_move or (row.move is not None and not row.move.to):
            return False
        if row.move is not None and row.move.version is None:  # it may have found no row, and then has no echo
            work.flush()
            places.abandon_move(place.location)
            work.flush(atomic=True)
        return True

    def give_key_to_new_row(self, work: Work, arrival: Arrival, key: str) -> bool:
        """End the place of a record whose row elsewhere is gone or has to go.  Return whether its key is free now."""
        work.flush()
        places, prefix = Places(work, self._route), self._route.link_prefix
        record, link, place = work.record(self._entity, key), self._link(work, key), places.get(key)
        if not place.location or place.is_taken:
            return False
        if link.has_lost_row:
            places.release(key)
            self.note_departure(work, place.location, arrival)
        elif self._gets_deletions and self._is_deleted(work, key):
            places.doom(key)
            record.links[prefix], record.dirty[prefix] = moves.without_row(link), self._route.rules
            self.note_departure(work, place.location, arrival)
        else:
            return False
        work.flush(atomic=True)
        return True

    def request_for_new_row(self, work: Work, arrival: Arrival, key: str) -> Located:
        """Give a new row a provisional key, since the office has yet to rename the record that has its own."""
        work.flush()
        provisional = provisional_key(work)
        self._place_new_row(work, arrival, provisional, key)
        work.flush(atomic=True)
        return Located([provisional])

    def _place_new_row(self, work: Work, arrival: Arrival, provisional: str, key: str) -> None:
        self._expect_misdirected_writes(work, arrival, provisional, key)
        Places(work, self._route).relocate(provisional, key)
        self._advance(work, provisional, arrival)
        request_rename(work, self._route.link_prefix, provisional, key, arrival)

    def report_replacement(self, work: Work, record_key: str, key: str) -> None:
        """Report a change of key that is no rename, if another site may have unsent edits of the row."""
        flow, layout = self._route.flow, work.entity(self._entity).layout
        has_other_sites = bool(layout.branches) and len(layout.links) > 1
        if has_other_sites and work.record(self._entity, record_key).merged.exists and not flow.is_keyless:
            reason = (
                f"{flow.system} has changed the key {record_key!r} to {key!r}, which the other sites get as a deletion "
                "and a creation. Repeat the edits of this row that they had not sent by then, and drop this letter."
            )
            letter = dead_letters.report(work.clock.time(), flow, key, reason)
            work.early[state.DEAD_LETTERS + letter["id"]] = letter

    def begin_joined(self, work: Work, keys: list[str]) -> None:
        """Do `_merge_first` for several changes of keys, which are then committed together by the next flush."""
        work.flush()
        records = work.records(self._entity, keys)
        if work.entity(self._entity).maps is not None:
            for record, stored in zip(records, work.state.maps([each.name for each in records]), strict=True):
                if not equal_fields(stored, record.merged.values if record.merged.exists else {}):
                    record.touch(())
        if any(record.to_merge for record in records):
            work.flush()
        work.is_joining_steps = True

    def _merge_first(self, work: Work, arrival: Arrival, record_key: str, key: str) -> None:
        """Commit the page so far, services' edits of both keys, and the deletion of a row that was overwritten."""
        holder, link = work.record(self._entity, key), self._link(work, key)
        if arrival.event.replaces and link.exists and Places(work, self._route).system_key(key) == key:
            edited = observation.observe(link, self._route.rules, {EXISTS: False}, arrival.version, arrival.time)
            holder.touch(edited or ())
            holder.caused_by(arrival, self._route.flow.system)
            holder.dirty[self._route.link_prefix] = self._route.rules
        elif work.is_joining_steps:  # `begin_joined` has done the rest
            return
        holder.touch(())
        work.record(self._entity, record_key).touch(())
        work.flush()

    def _collision(self, record_key: str, key: str) -> Invalid:
        system = self._route.flow.system
        advice = "The hub gives the row its old key back" if self._route.moves_rows else "The record keeps its old key"
        then = "change the key again" if self._route.moves_rows else "replay this letter"
        return Invalid(
            f"{system} has changed the key {record_key!r} to {key!r}, which belongs to a record of another system. "
            f"{advice}. Delete or rename the other record, and then {then}."
        )

    def is_outdated(self, work: Work, arrival: Arrival, record_key: str, key: str) -> bool:
        """Whether another system has certainly renamed the record later, and this row has not followed that yet.

        A change to a key that is in use is part of a shift or a collision, and is carried out as it comes.
        """
        places = Places(work, self._route)
        latest = arrival.time + (SHOP_SECOND if self._route.rules.history else 0)
        unseen = places.get(record_key).key_edit
        if unseen is None or not unseen.overrules(latest) or is_parking_key(record_key):
            return False
        holder = work.record(self._entity, key)
        is_in_use = holder.merged.exists or self._link(work, key).may_exist or places.is_moving(key)
        return work.record(self._entity, record_key).merged.exists and not is_in_use

    def overrule(self, work: Work, arrival: Arrival, record_key: str, key: str) -> Located:
        """The record keeps the key of the later rename, and its row gets that like any row that is behind."""
        located = self.relocate(work, arrival, record_key, key)
        message = "%s: the change of a key to %r has lost to another system's later change to %r"
        log.warning(message, self._route.flow.name, key, record_key)
        return located

    def relocate(self, work: Work, arrival: Arrival, record_key: str, key: str) -> Located:
        """The row has a new key, and the record keeps the one that it has."""
        work.end_step()
        location = self._note_new_location(work, arrival, record_key, key)
        work.end_step(atomic=True)
        self._return_parked(work, location, arrival)
        return Located([record_key])

    def finish_own_move(self, work: Work, arrival: Arrival, origin: str, key: str) -> None:
        """The event shows that the hub has moved a row from `origin` to `key`.  It commits the unit of work.

        The row's link gets the event's version in the same commit.  If the rest of the page fails and is read again,
        the events of the row that had the key before would otherwise be news to that link, and edit or delete it.
        """
        work.end_step()
        places = Places(work, self._route)
        moved = places.records_at(origin)
        places.finish_move(origin, key)
        aliases.follow_row(work, self._route, arrival, origin, key)
        if not arrival.event.deleted:  # with its version in the link, the deletion would pass for a repeat
            for record_key in moved:
                self._advance(work, record_key, arrival)
        self.note_departure(work, origin, arrival, key)
        work.end_step(atomic=True)

    def note_echo(self, work: Work, reading: Reading) -> None:
        """Call it once an event of the hub's own is located.  It may be that of a move or a removal."""
        old_key, key = (reading.key, "") if reading.arrival.event.deleted else (reading.old_key, reading.key)
        if old_key and key is not None:
            SentMoves(work.state, self._route.flow.system).note_shown(work, self._route, old_key, key)

    def _note_new_location(self, work: Work, arrival: Arrival, record_key: str, key: str) -> str:
        """Returns the key that the row has left."""
        places = Places(work, self._route)
        location = places.system_key(record_key) or record_key
        for other in places.get(key).records:
            if other != record_key and self._link(work, other).has_lost_row:  # see `keep_place`
                places.release(other)
        self._expect_misdirected_writes(work, arrival, record_key, key)
        places.relocate(record_key, key)
        aliases.follow_row(work, self._route, arrival, location, key)
        self._advance(work, record_key, arrival)
        self.note_departure(work, location, arrival, key)
        return location

    def _expect_misdirected_writes(self, work: Work, arrival: Arrival, record_key: str, key: str) -> None:
        """The application has put a record's row under a key."""
        if self._route.exact and self._route.two_way and arrival.is_logged_edit:
            link = self._link(work, record_key)
            pending_writes.note_missed_updates(link, arrival.version)
            assumptions.assume_shared_writes(link, self._link(work, key))
            work.record(self._entity, record_key).dirty[self._route.link_prefix] = self._route.rules

    def finish_deletion(self, work: Work, reading: Reading, located: Located) -> None:
        """Call it once the records have the snapshot of a deletion.  It commits the unit of work."""
        places, locations = Places(work, self._route), []
        for key in located.keys:
            record, location = work.record(self._entity, key), places.system_key(key)
            if reading.arrival.event.own and self._was_created_again(work, key):
                continue
            if location is not None and not self._link(work, key).known.get(EXISTS):
                places.release(key)
                withdraw_request(work, self._route.link_prefix, key)
                self.note_departure(work, location, reading.arrival)
                if places.get(location).records or self._link(work, location).exists:
                    note_survivor(self._route, work.record(self._entity, location), reading.arrival)
                if is_provisional(key):
                    record.dirty, record.rows[self._route.link_prefix + key] = {}, None
                elif is_parking_key(key) and self._route.flow.reads_deletes and not reading.arrival.event.own:
                    self._discard_if_ours(work, record.key)
                locations.append(location)
        work.flush(atomic=True)
        for location in locations:
            self._return_parked(work, location, reading.arrival)

    def _was_created_again(self, work: Work, key: str) -> bool:
        """Whether the hub has inserted the record's row again after deleting it, so that the row keeps its place."""
        written = self._link(work, key).written.get(EXISTS)
        if written is None or not written.value:
            return False
        return bool(NEVER < work.record(self._entity, key).merged.deleted_at < written.time)

    def _discard_if_ours(self, work: Work, key: str) -> None:
        parked = work.record(self._entity, key)
        if self._has_parked(parked):
            self._renamer.discard(work, parked)

    def _has_parked(self, record: Record) -> bool:
        """Return whether this flow has parked the record.  For a branch, the office does that and ends it."""
        moved = record.merged.moved
        return moved is not None and moved.link == self._route.link_prefix and not self._route.rules.at_branch

    def note_departure(self, work: Work, location: str, arrival: Arrival, to: str = "") -> None:
        """Earlier events under a key that a row has left must not reach another record when they are read again.

        Nor must the hub's own move `to` another key be carried out again if the log is lost before the page ends.
        """
        places = Places(work, self._route)
        if arrival.event.own:
            SentMoves(work.state, self._route.flow.system).note_shown(work, self._route, location, to)
        if self._route.exact and arrival.origin.kind == "stream":
            places.note_change(arrival.version)
        for key in places.records_at(location):
            self._advance(work, key, arrival)

    def note_arrival(self, work: Work, key: str, arrival: Arrival) -> None:
        """A verification must not miss a row that has moved to a key which its listing had already passed.

        An event that changes only the key is no news to the link, which has got its version with the move.
        """
        link = self._link(work, key)
        if link.version == arrival.version and link.synced < arrival.origin.received:
            observation.note_event(link, arrival.origin.received)
            work.record(self._entity, key).dirty[self._route.link_prefix] = self._route.rules

    def _advance(self, work: Work, key: str, arrival: Arrival) -> None:
        link = self._link(work, key)
        if not self._route.rules.history and link.version < arrival.version:
            observation.advance_to(link, arrival.version)
            work.record(self._entity, key).dirty[self._route.link_prefix] = self._route.rules

    def complete(self, work: Work, arrival: Arrival, *keys: str) -> None:
        """The event may be read again because the hub stopped just after it had moved a record."""
        if not arrival.event.own:
            self._return_parked(work, keys[0], arrival)
            for record in work.records(self._entity, list(keys)):
                if record.merged.exists:
                    record.touch(None)

    def _return_parked(self, work: Work, location: str, arrival: Arrival) -> None:
        """A parked record gets its key back if the row that took the key has gone again."""
        records = Places(work, self._route).records_at(location)
        if not records or not all(map(is_parking_key, records)) or work.record(self._entity, location).merged.exists:
            return
        work.flush()
        parked = work.record(self._entity, records[-1])
        if self._has_parked(parked):
            self._renamer.move(work, parked, location, arrival)
            work.flush(atomic=True)
            work.record(self._entity, location).touch(None)

    def _link(self, work: Work, key: str) -> Link:
        return work.link(work.record(self._entity, key), self._route.link_prefix)
