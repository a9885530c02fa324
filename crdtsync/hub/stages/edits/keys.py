"""Finds the records that an event is about, and whether it has changed the key of one.

An event has the system's key.  That can be another spelling of the record's key, or a key that the record has left in
the hub; see `records/spellings.py` and `records/places.py`.  Where the hub cannot rename a record, it
deletes the old key and creates the new one.
"""

from __future__ import annotations

from msgspec.structs import replace

from crdtsync.hub.config.adapting import key_lookup
from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.spelling import plain_form
from crdtsync.hub.mapping.pages import Arrival, Invalid, Reading
from crdtsync.hub.records.key_requests import open_request, provisional_key, withdraw_request
from crdtsync.hub.records.merged import WHOLE_RECORD, is_parking_key
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.spellings import Spellings
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.held_rows import is_listed
from crdtsync.hub.stages.edits import aliases
from crdtsync.hub.stages.edits.key_changes import KeyChanges, Located
from crdtsync.hub.stages.edits.overlaps import Overlaps, has_survived, is_news, likeliest
from crdtsync.hub.store.links import assumptions
from crdtsync.hub.store.links.edit import EXISTS, Version
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.links.marks import Basis


class KeyReader:
    def __init__(self, route: Route, changes: KeyChanges, overlaps: Overlaps) -> None:
        self._route, self._entity, self._overlaps = route, route.flow.entity, overlaps
        self._changes = changes

    def is_ordinary(self, work: Work, reading: Reading) -> bool:
        """Whether the event's key is simply its record's."""
        event = reading.arrival.event
        if reading.old_key or event.aliases or event.deleted or Places(work, self._route).any:
            return False
        if event.shares_key and reading.values is None:
            return False
        return not Spellings(work, self._route).matter

    def locate(self, work: Work, reading: Reading) -> Located:
        """It may commit the unit of work.  Raises Invalid."""
        event = reading.arrival.event
        if reading.key is None:
            keys = aliases.keys_under(work, self._route, event) if event.aliases else []
            if event.aliases and not keys:
                aliases.note_early_deletion(work, self._route, reading.arrival)
            return self._placed(work, keys)
        if self._is_about_an_earlier_row(work, reading.key, reading.arrival):
            return Located([])
        if event.own and reading.arrival.origin.follows_failure and event.type == "insert":
            self._changes.place_forgotten_row(work, reading.arrival, reading.key)
        if self.is_ordinary(work, reading):
            return Located([reading.key])
        old_key = reading.old_key and Spellings(work, self._route).key_of(reading.old_key)
        known = aliases.keys_under(work, self._route, event) if event.aliases else []
        if event.aliases and not known and aliases.precedes_deletion(work, self._route, reading.arrival):
            return Located([])
        is_left_out = reading.values is None and not (event.deleted or event.erase or reading.values_error)
        if known and not old_key:
            old_key = Places(work, self._route).system_key(known[-1])
        key = self._unspelled(work, reading, reading.key, old_key)
        is_former = bool(known) and aliases.has_had(work, self._route, event, key)
        self._finish_own_move(work, reading, key, old_key)
        if is_left_out and not known and (event.aliases or event.shares_key):
            return Located([])  # it may be another row than the record's
        if event.deleted or event.erase:
            located = self._placed(work, known) if known else self._at(work, reading, key)
        elif self._is_doomed_row(work, reading.arrival, key, old_key):
            located = Located([])
        elif record_key := self._changed_row(work, reading, key, old_key, known):
            located = self._change_key(work, reading, record_key, old_key or record_key, key, is_former)
        else:
            located = self._unchanged(work, reading.arrival, known, key) if known else self._at(work, reading, key)
        if old_key and old_key != key and not located.is_renamed:
            self._changes.complete(work, reading.arrival, old_key, key)
        if old_key and old_key != key:  # also if the hub stopped just after the rename
            located.rest = self._overlaps.take_newcomer(work, old_key, reading.arrival)
        if event.aliases and located.keys and (known or not reading.filtered):
            location = Places(work, self._route).system_key(located.keys[0])
            aliases.note_aliases(work, self._route, location or key, event)
        return located

    # -- rows that keep their keys

    def _is_about_an_earlier_row(self, work: Work, key: str, arrival: Arrival) -> bool:
        """Whether an event is read again after its row has left, and would meet a record that the hub is creating."""
        last = self._last_change(work, arrival) if self._route.two_way else None
        if last is None or arrival.version >= last:
            return False
        records = work.records(self._entity, Places(work, self._route).records_at(key))
        return all(each.merged.exists and not self._link(work, each.key).known.get(EXISTS) for each in records)

    def _last_change(self, work: Work, arrival: Arrival) -> Version:
        """All events of an exact log before this version have been applied.  None if that is not known."""
        return Places(work, self._route).last_change if self._route.exact and arrival.origin.kind == "stream" else None

    def _is_repeat(self, work: Work, arrival: Arrival) -> bool:
        last = self._last_change(work, arrival)
        return last is not None and bool(arrival.version <= last)

    def _unspelled(self, work: Work, reading: Reading, spelled: str, old_key: str | None) -> str:
        """The key as the hub has written it.  The echo of a creation or a move may be the first to show a spelling."""
        spellings, event = Spellings(work, self._route), reading.arrival.event
        if not self._route.two_way or (key := spellings.key_of(spelled)) != spelled:
            return key if self._route.two_way else spelled
        move = Places(work, self._route).get(old_key).move if old_key else None
        if move is not None and plain_form(move.to) == plain_form(spelled):
            key = move.to
        elif (event.own or event.current or not self._route.exact) and not self._is_known(work, spelled):
            key = spellings.guess([spelled]).get(spelled, spelled)
        spellings.learn(key, spelled)
        return key

    def _is_known(self, work: Work, key: str) -> bool:
        return work.record(self._entity, key).merged.exists or self._link(work, key).exists

    def _placed(self, work: Work, keys: list[str]) -> Located:
        places = Places(work, self._route)
        return Located(keys, is_placed=any(places.is_moving(key) for key in keys))

    def _unchanged(self, work: Work, arrival: Arrival, known: list[str], key: str) -> Located:
        """Return the record at the event's key, and the records of the other keys that the row has left.

        A row is known under several keys if the hub stopped while it replaced a key, or if it read a new key before
        it stored the answer to the row's creation.
        """
        places = Places(work, self._route)
        here = [each for each in known if places.system_key(each) == key]
        others = [each for each in known if each not in here and not places.is_moving(each)]
        if self._route.rules.history and not arrival.event.current:
            # An event with the same version as the other key's link may be older, so it must not delete that key.
            others = [each for each in others if arrival.version > self._link(work, each).version]
        return Located(here[-1:], others)

    def _at(self, work: Work, reading: Reading, key: str) -> Located:
        """The record whose row has this key."""
        places, arrival = Places(work, self._route), reading.arrival
        if arrival.event.deleted and self._is_repeated_deletion(work, key, arrival):
            self._changes.complete(work, arrival, key)
            return Located([])
        records = places.records_at(key)
        if not records:
            return self._at_unowned(work, reading, key)
        if self._is_repeat(work, arrival):  # a record that has not had the event is not meant, whatever its values
            records = [each for each in records if self._link(work, each).version >= arrival.version] or records
        chosen = self._likeliest(work, reading, records if arrival.event.deleted else records[::-1])
        if chosen != key and arrival.event.deleted and not (self._route.exact or self._route.moves_rows):
            return self._let_go(work, chosen, arrival)
        was_refused = chosen != key and reading.old_key == chosen and places.get(key).claimed
        if was_refused and (arrival.origin.attempts or arrival.version >= self._link(work, chosen).version):
            return self._changes.rename(work, reading, chosen, key) or Located([])
        if arrival.event.deleted and self._changes.keep_place(work, arrival, chosen):
            return Located([chosen])
        return self._placed(work, [chosen])

    def _is_repeated_deletion(self, work: Work, key: str, arrival: Arrival) -> bool:
        """Whether a deletion is read again after its row has gone, and would meet another record.

        That record's link can have the deletion's own version, so the link would not refuse it.
        """
        if has_survived(work, self._route, work.record(self._entity, key), arrival):
            return True
        if not self._is_repeat(work, arrival):
            return False
        links = (self._link(work, each) for each in Places(work, self._route).records_at(key))
        return not any(link.known.get(EXISTS) and link.version < arrival.version for link in links)

    def _likeliest(self, work: Work, reading: Reading, keys: list[str]) -> str:
        if len(keys) == 1:
            return keys[0]
        return keys[likeliest(self._route, reading, [(key, self._link(work, key).known.copy()) for key in keys])]

    def _at_unowned(self, work: Work, reading: Reading, key: str) -> Located:
        """The row belongs to no record, and the record with its key has another row, or waits for this one to go."""
        places, event = Places(work, self._route), reading.arrival.event
        place = places.get(key)
        if place.doomed and event.deleted:
            work.flush()
            places.finish_move(key, "")
            self._changes.note_departure(work, key, reading.arrival)
            work.flush(atomic=True)
        if place.doomed or event.deleted or event.erase or reading.filtered or (place.awaits and event.current):
            return Located([])
        if event.own or self._is_repeat(work, reading.arrival):
            return Located([])
        if (request := open_request(work, self._route.link_prefix, key)) is not None:
            is_earlier_row = reading.arrival.version < request.version
            return Located([]) if is_earlier_row else self._changes.request_for_new_row(work, reading.arrival, key)
        # A system that cannot report renames has followed this one, and so has a row that holds an id for its key.
        if not self._route.moves_rows or key_lookup(self._route.flow):
            work.flush()
            self._leave_behind(work, place.location)
            places.relocate(key, key)
            work.flush(atomic=True)
            return Located([key])
        if self._changes.give_key_to_new_row(work, reading.arrival, key):
            return Located([key])
        raise Invalid(
            f"{self._route.flow.system} has a row of its own under the key {key!r}, which is the new key of its row "
            f"{place.location or place.awaits!r}. Delete the new row or give it another key, and drop this letter."
        )

    def _leave_behind(self, work: Work, old_key: str) -> None:
        """The system will delete its row under the old key, which must not delete a new record there."""
        if not (link := self._link(work, old_key)).known:
            assumptions.pass_over(link, {EXISTS: False})
            work.record(self._entity, old_key).dirty[self._route.link_prefix] = self._route.rules

    def _let_go(self, work: Work, key: str, arrival: Arrival) -> Located:
        """A system that cannot report renames deletes the old key when it follows one.  That deletes no record."""
        work.flush()
        record, link = work.record(self._entity, key), self._link(work, key)
        Places(work, self._route).release(key)
        record.links[self._route.link_prefix] = Link(arrival.version, edits=link.edits.copy())
        record.dirty[self._route.link_prefix] = self._route.rules
        work.flush(atomic=True)
        return Located([])

    # -- rows that change their keys

    def _finish_own_move(self, work: Work, reading: Reading, key: str, old_key: str | None) -> None:
        """If the event shows that the hub has moved a row to this key."""
        places, arrival = Places(work, self._route), reading.arrival
        origin = places.get(key).awaits
        move = places.get(origin).move if origin else None
        if move is None:
            return
        is_later = move.version is not None and arrival.version >= move.version
        if old_key == origin or is_later:
            self._changes.finish_own_move(work, arrival, origin, key)

    def _is_doomed_row(self, work: Work, arrival: Arrival, key: str, old_key: str | None) -> bool:
        if not old_key or old_key == key or self._is_repeat(work, arrival):
            return False
        return self._changes.follow_doomed(work, arrival, old_key, key)

    def _changed_row(self, work: Work, reading: Reading, key: str, old_key: str | None, known: list[str]) -> str | None:
        """The record whose row has had another key until this event, if there is one."""
        places = Places(work, self._route)
        if known:
            is_unchanged = any(places.system_key(each) == key for each in known)
            return None if is_unchanged else known[-1]
        if not old_key or old_key == key or self._is_repeat(work, reading.arrival):
            return None
        if places.get(old_key).doomed:
            work.flush()
            places.finish_move(old_key, "")
            work.flush(atomic=True)
        links = {each: self._link(work, each) for each in places.records_at(old_key)}
        records = [each for each, link in links.items() if link.may_exist and not link.has_refused_creation]
        return self._likeliest(work, reading, records) if records else None

    def _change_key(
        self, work: Work, reading: Reading, record_key: str, old_key: str, key: str, is_former: bool
    ) -> Located:
        route, arrival = self._route, reading.arrival
        link = self._link(work, record_key)
        may_be_late = is_former and (
            arrival.version == link.version or aliases.may_precede_move(work, route, arrival, old_key)
        )
        if may_be_late or not is_news(route, link, arrival):
            is_same_row = bool(arrival.event.aliases) and not route.exact
            return self._placed(work, [record_key]) if is_same_row else self._at(work, reading, key)
        rest = self._overlaps.rest(work, work.record(self._entity, record_key), reading)
        if rest is not None and work.is_joining_steps:  # the key had two rows, whose records need merges in between
            work.flush()
        if (rest is None or rest.is_newcomer) and self._awaits_answer(work, arrival, record_key, key):
            newcomer = provisional_key(work) if rest else ""
            if rest is not None:
                self._overlaps.set_apart(work, work.record(self._entity, record_key), old_key, rest, arrival, newcomer)
            return self._changes.request(work, arrival, record_key, key, newcomer)
        is_placed = Places(work, route).is_moving(record_key)
        if is_placed and rest is not None and not rest.is_newcomer and record_key != key:  # the record's row stays
            return replace(self._at(work, reading, key), replaced=[record_key], is_placed=False)
        is_disputed = work.record(self._entity, record_key).merged.open_conflict(WHOLE_RECORD)  # only this row leaves
        is_undecided = arrival.origin.is_compared or any(is_listed(work, self._entity, k) for k in (record_key, key))
        layout, is_local = work.entity(self._entity).layout, route.flow.dry_run or is_disputed or is_undecided
        if rest is None and not is_local and self._needs_request(work, arrival, record_key, key):
            is_outdated = self._changes.is_outdated(work, arrival, record_key, key)
            return (self._changes.overrule if is_outdated else self._changes.request)(work, arrival, record_key, key)
        is_own_move = (
            arrival.event.own and route.moves_rows and not self._is_forgotten_move(work, arrival, record_key, key)
        )
        can_rename = (layout.moves_records or (layout.shares_renames and is_own_move)) and not is_local
        if is_placed and (record_key == key or arrival.event.own or not can_rename):
            return self._changes.relocate(work, arrival, record_key, key)
        is_overtaken = self._is_overtaken(work, key, arrival)
        is_plain = rest is None and not (is_local or is_overtaken)
        if not can_rename or (rest is not None and not rest.is_newcomer) or is_overtaken:
            if not is_local:
                self._changes.report_replacement(work, record_key, key)
            return self._without_rename(work, reading, record_key, key, is_plain=is_plain)
        if is_own_move:  # the hub's move has met another row than it was meant for
            return self._changes.relocate(work, arrival, record_key, key)
        if rest is None and self._changes.is_outdated(work, arrival, record_key, key):
            return self._changes.overrule(work, arrival, record_key, key)
        if rest is not None:
            self._overlaps.set_apart(work, work.record(self._entity, record_key), old_key, rest, arrival, record_key)
        located = self._changes.rename(work, reading, record_key, key)
        if rest is not None and (located is None or not located.is_renamed):
            self._overlaps.drop_newcomer(work, old_key)
        return located or self._without_rename(work, reading, record_key, key, is_plain=is_plain)

    def _awaits_answer(self, work: Work, arrival: Arrival, record_key: str, key: str) -> bool:
        """Return whether the application's change of key has to wait for a held row, or behind another that does.

        A rename would change the held record, and a deletion and a creation would lose the row's unsynced columns.
        """
        route, layout, keys = self._route, work.entity(self._entity).layout, (record_key, key)
        if arrival.event.own or not route.exact or route.flow.dry_run or route.flow.is_keyless:
            return False
        is_behind = not layout.branches and any(open_request(work, route.link_prefix, each) for each in keys)
        if is_behind or arrival.origin.is_compared or not layout.postpones_renames:
            return is_behind
        is_live = work.record(self._entity, record_key).merged.exists or is_parking_key(record_key)
        is_blocked = is_live and is_listed(work, self._entity, key) and not self._may_be_delivered(work, arrival, *keys)
        return is_blocked or is_listed(work, self._entity, record_key)

    def _may_be_delivered(self, work: Work, arrival: Arrival, record_key: str, key: str) -> bool:
        """Return whether the hub may have delivered a change of key before a restore or a takeover.

        Another system then has a row under the new key and none under the old, and would get the row a second time.
        """
        old, new = work.records(self._entity, [record_key, key])
        others = (prefix for prefix in work.entity(self._entity).layout.links if prefix != self._route.link_prefix)
        has_moved = any(work.link(new, prefix).exists and not work.link(old, prefix).may_exist for prefix in others)
        return has_moved and arrival.origin.follows_failure

    def _needs_request(self, work: Work, arrival: Arrival, record_key: str, key: str) -> bool:
        """Return whether the application's change of key is one that this node has to ask the office for."""
        route, layout = self._route, work.entity(self._entity).layout
        if not layout.shares_renames or arrival.event.own:
            return False
        if open_request(work, route.link_prefix, record_key) is not None:
            return True
        if layout.moves_records or record_key == key or self._is_overtaken(work, key, arrival):
            return False
        is_live = work.record(self._entity, record_key).merged.exists or is_parking_key(record_key)
        return is_live or self._changes.may_have_sent_insert(work, record_key)

    def _is_overtaken(self, work: Work, key: str, arrival: Arrival) -> bool:
        """Return whether the hub has met the row or its copy under the new key before the log reported the change."""
        link = self._link(work, key)
        if self._route.rules.history or Places(work, self._route).system_key(key) != key:
            return False
        if arrival.version < link.version:
            return True
        if link.exists:
            return not is_news(self._route, link, arrival)
        return self._is_forgotten_copy(work, key, arrival)

    def _is_forgotten_move(self, work: Work, arrival: Arrival, record_key: str, key: str) -> bool:
        """Return whether the echo of a move is all that the hub knows of another system's change of key."""
        if not (arrival.origin.follows_failure and work.entity(self._entity).layout.moves_records):
            return False
        exists = any(work.record(self._entity, each).merged.exists for each in (record_key, key))
        return exists and not Places(work, self._route).is_moving(record_key)

    def _is_forgotten_copy(self, work: Work, key: str, arrival: Arrival) -> bool:
        """Return whether a record rests only on rows that the hub may have written before a restore or a takeover.

        The hub has then delivered this change of key already, and the row would collide with its own copy.
        """
        if not arrival.origin.follows_failure:
            return False
        record = work.record(self._entity, key)
        links = (work.link(record, prefix) for prefix in work.entity(self._entity).layout.links)
        bases = {link.basis(EXISTS, edit.time) for link in links if (edit := link.edits.get(EXISTS)) and edit.value}
        return record.merged.exists and bool(bases) and bases <= {Basis.ECHOED, Basis.FOUND}

    def _without_rename(self, work: Work, reading: Reading, record_key: str, key: str, *, is_plain: bool) -> Located:
        """Delete the record under the old key, and create one under the new, unless another system has deleted it.

        `is_plain` says that the row is certainly the record's, and that the hub has not met it under the new key.
        """
        if is_plain and (located := self._changes.follow_deleted(work, reading.arrival, record_key, key)):
            return located
        if Places(work, self._route).is_moving(record_key):
            work.flush()
            Places(work, self._route).release(record_key)
            withdraw_request(work, self._route.link_prefix, record_key)
            work.flush(atomic=True)
        located = self._at(work, reading, key)
        return replace(located, replaced=[record_key], is_placed=False)

    def _link(self, work: Work, key: str) -> Link:
        return work.link(work.record(self._entity, key), self._route.link_prefix)
