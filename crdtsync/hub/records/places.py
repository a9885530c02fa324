"""Under which key a system has a record, while that is not the record's key.

A rename moves a record in the hub at once, and leaves a note for each system that still has it under the old key.  The
system's events under that key then go to the record, and ordinary writes of both keys wait.
`stages/outbound/moves.py` moves the row, and the note goes.  A system that is only read keeps it until it renames the
row itself.

- Notes follow the record, so a chain of renames is one move.  Each has the time of its rename, so that the later of two
  concurrent renames wins.
- A key that a row has left keeps the version of that event, and an event up to a log's last change of key is a repeat.
  Otherwise a page that is read again would rename twice, or edit the wrong record.
- The commit that ends a move gives the link the echo's version, so that the deletion of the key's former row is not
  read again.
- A row in the way is deleted only if the hub still owes the target that deletion.  Any other makes the move a dead
  letter, even one that a restored hub may have written and forgotten.
- The verification of a gap finishes the moves whose rows have left, and starts again if a differing record is renamed.
- Notes that two nodes have written concurrently are joined by `stages/merge/place_reunion.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from typing import Any

from msgspec import Struct
from msgspec.structs import astuple, replace

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.records.merged import is_parking_key
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.spellings import Spellings
from crdtsync.hub.records.work import Work
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import Time, Version, fields_of
from crdtsync.hub.store.logs import cursors, dead_letters
from crdtsync.hub.store.logs.copies import Copy, PlaceCopy
from crdtsync.hub.store.logs.site_renames import KeyEdit
from crdtsync.hub.store.state import State


class Move(Struct, array_like=True, frozen=True):
    """The hub's change of a row's key.  It is stored before it is sent, and repeated until it is answered."""

    to: str  # empty: the row is being deleted
    answered: float = 0  # when.  In a system that is read, the move lasts until its events show it
    version: Version = None  # of the row after the move


class Refusal(Struct, array_like=True, frozen=True):
    letter: str  # the id of its dead letter
    reason: str
    time: float


class Place(Struct, array_like=True, frozen=True):
    """What is out of the ordinary about one key.  It is stored as a list of these fields, so only append."""

    # About the system's row under this key.
    records: tuple[str, ...] = ()  # the records that it belongs to, earliest first.  Several rows can share a key
    doomed: bool = False  # its record was deleted, and another has that record's key or unique value now
    move: Move | None = None
    awaits: str = ""  # the key of a row that is being moved here
    refusal: Refusal | None = None
    claimed: bool = False  # the system has put the row here, but another record has this key in the hub
    # About the hub's record with this key.
    location: str = ""  # the system's key for it
    change: str = ""  # identifies the last change.  The key is delivered after that, and then the place is removed
    # About the system's row again.
    carried: bool = False  # a change of its parent's key brings it here; see `stages/outbound/carried_rows.py`
    # About the record again.
    renamed_at: Time = 0  # while it has a `location`: when another system gave it this key
    # About the system's row again, while it has `records`.
    vacated_by: str = ""  # the site's system whose rename has taken the row's record away from this key
    # About the record again, like `renamed_at`.
    renamed_by: str = ""
    is_undated: bool = False
    # About the system's row again, while it is `doomed`.
    doomed_values: str = ""  # their `digest_of`, if a link had them

    @property
    def key_edit(self) -> KeyEdit | None:
        """Return the rename that the record's row has yet to follow."""
        return KeyEdit(self.renamed_by, self.renamed_at, self.is_undated) if self.renamed_at else None

    @property
    def is_taken(self) -> bool:
        """Whether no other row can be moved to this key."""
        return bool(self.records or self.doomed or self.awaits or self.move)

    @property
    def is_moving(self) -> bool:
        return self.is_taken or bool(self.location)


MIRRORED = state.ROOT + "mirrored/"  # + `Route.places`: the flow gets no places; see `stages/outbound/mirror/`
ORDINARY = Place()
_decode = codec.decoder(Place)


def read_place(row: bytes | None) -> Place:
    return ORDINARY if row is None else _decode(row)


def digest_of(row: Mapping[str, Any]) -> str:
    return state.digest(sorted(fields_of(row).items()))


def _packed(place: Place) -> bytes | None:
    return None if place == ORDINARY else codec.pack(place)


class Places:
    """Holds the places of one link or one-way flow in one unit of work.  A unit that changes them must be atomic."""

    def __init__(self, work: Work, route: Route) -> None:
        self._work, self._route = work, route
        self._count = state.PLACES + route.places  # the row has the number of places
        self._prefix = self._count + "/"
        self._last_change = state.KEYS_CHANGED + route.places

    # -- reading

    @property
    def any(self) -> bool:
        return bool(self._work.cached(self._count))

    @property
    def is_mirror(self) -> bool:
        return bool(self._work.cached(MIRRORED + self._route.places))

    def get(self, key: str) -> Place:
        place: Place | None = self._work.cached(self._prefix + key, _decode) if self.any else None
        return place or ORDINARY

    def all_keys(self, beginning: str = "") -> Iterator[str]:
        return (row.removeprefix(self._prefix) for row in self._work.state.bucket.keys(self._prefix + beginning))

    def among(self, keys: Sequence[str]) -> list[str]:
        """Those of the keys that have a place in the store."""
        if not self.any:
            return []
        rows = self._work.state.rows.packed(self._prefix, keys)
        return [key for key, row in zip(keys, rows, strict=True) if row is not None]

    def writable(self, keys: Sequence[str], arriving: Container[str] = ()) -> tuple[Sequence[str], list[str]]:
        """(the keys that ordinary writes may use, those with a place).  The `arriving` ones get their rows first."""
        placed = self.among(keys)
        moving = {key for key in placed if key not in arriving and self.is_moving(key)}
        return [key for key in keys if key not in moving] if moving else keys, placed

    def is_moving(self, key: str) -> bool:
        """Whether the record with this key, and the system's row with this key, may be different things."""
        return self.get(key).is_moving

    def records_at(self, key: str) -> list[str]:
        """The records that the system's rows under a key belong to."""
        place = self.get(key)
        if place.records or place.doomed or place.awaits or place.location or is_parking_key(key):
            return list(place.records)
        return [key]

    def record_key(self, spelled: str) -> str | None:
        """The record that a row belongs to, by the key that was read from the row.  None if it belongs to none."""
        records = self.records_at(Spellings(self._work, self._route).key_of(spelled))
        return records[-1] if records else None

    def system_key(self, key: str) -> str | None:
        """Where the system has a record, or would get it.  None while another row is in that place."""
        return self.get(key).location or (key if key in self.records_at(key) else None)

    def chains_of(self, keys: Sequence[str]) -> list[str]:
        """Return these records with all that they wait for, or that wait for them, as far as they are out of place."""
        found, due = dict[str, None](), list(keys)
        while due:
            if (key := due.pop()) not in found and (place := self.get(key)).location:
                found[key] = None
                due += [*place.records, place.location]
        return list(found)

    def unmoved(self, awaits_row: Callable[[str], bool], is_changed: Callable[[str], object]) -> set[str]:
        """Return the records whose rows have not arrived under their new keys.

        A chain has not begun while the key at its head `awaits_row`.  In a cycle, a row has not arrived while the
        record in its way has an unchanged row.
        """
        moving = {key: place for key in self.all_keys() if (place := self.get(key)).location}
        heads = [key for key, place in moving.items() if not place.records]
        waiting = [key for key in heads if not is_parking_key(key) and awaits_row(key)]
        cycles = moving.keys() - self.chains_of(heads)
        return {*self.chains_of(waiting), *(key for key in cycles if not any(map(is_changed, moving[key].records)))}

    @property
    def last_change(self) -> Version:
        """The version in the system's log in which a row last left its key, or None."""
        return self._work.cached(self._last_change)

    # -- changing

    def note_change(self, version: Version) -> None:
        if self.last_change is None or version > self.last_change:
            self._work.late[self._last_change] = version

    def put(self, key: str, place: Place) -> None:
        if place.records == (key,):
            place = replace(place, records=(), claimed=False)
        if place.carried and not place.is_taken:
            place = replace(place, carried=False)
        if place.doomed_values and not place.doomed:
            place = replace(place, doomed_values="")
        if place.vacated_by and not place.records:
            place = replace(place, vacated_by="")
        if place == self.get(key):
            return
        if self._route.moves_rows:
            self._store(key, replace(place, change=self._work.clock.unique_id()))
        else:
            self._store(key, place if place.is_moving else ORDINARY)

    def delivered(self, key: str, change: str) -> None:
        """Remove a place that only says that its key is due, unless it has changed again."""
        if self.get(key).change == change:
            self._store(key, ORDINARY)

    def _store(self, key: str, place: Place) -> None:
        count = (self._work.cached(self._count) or 0) + (place != ORDINARY) - (self.get(key) != ORDINARY)
        if self._work.is_copied(self._route.flow.entity):
            self._copy(key, place)
        if place == ORDINARY and not self._work.stored(self._count) and not self._work.place_copies:
            self._work.late.pop(self._prefix + key, None)  # it has come and gone within this unit
        else:
            self._work.late[self._prefix + key] = None if place == ORDINARY else place
        self._work.late[self._count] = count or (self._work.stored(self._count) and self._recount()) or None

    def _copy(self, key: str, place: Place) -> None:
        earlier = self._work.place_copies.get(self._prefix + key)
        before = earlier.place.before if earlier and earlier.place else _packed(self.get(key))
        copied = PlaceCopy(self._route.places, key, before, _packed(place))
        self._work.place_copies[self._prefix + key] = Copy(self._route.flow.entity, {}, place=copied)

    def correct_count(self) -> None:
        self._work.late[self._count] = self._recount() or None

    def _recount(self) -> int:
        """Two nodes that were cut off from each other have each counted only their own places."""
        stored = dict.fromkeys(self._work.state.bucket.keys(self._prefix), True)
        changed = {row: place is not None for row, place in self._work.late.items() if row.startswith(self._prefix)}
        return sum((stored | changed).values())

    def follow(self, key: str, new_key: str, edit: KeyEdit) -> None:
        """A record has a new key in the hub.  Its row stays where it is."""
        location = self.system_key(key)
        if location is None:
            return
        records = tuple(new_key if each == key else each for each in self.records_at(location))
        self._set_location(key, "")
        self.put(location, replace(self.without_refusal(location), records=records))
        self._set_location(new_key, location, edit)

    def note_vacated(self, key: str, new_key: str, system: str) -> None:
        """Note which system has renamed a record, if its row is still under the old key.  Call it after `follow`."""
        if new_key in (place := self.get(key)).records:
            self.put(key, replace(place, vacated_by=system))

    def relocate(self, key: str, location: str) -> None:
        """The system has a record under another key now."""
        edit = self.get(key).key_edit
        self.release(key)
        place = self.get(location)
        self.put(location, replace(place, records=(*place.records, key)))
        self._set_location(key, location, edit)

    def expect_at_own_key(self, key: str) -> None:
        """Give up the move of a record's row.  A row that was in its way may have been replaced already."""
        if self.get(key).doomed:
            self.finish_move(key, "")
        self.relocate(key, key)

    def release(self, key: str) -> None:
        """The system no longer has a row for a record."""
        if (location := self.system_key(key)) is not None:
            others = tuple(each for each in self.get(location).records if each != key)
            self.abandon_move(location)
            self.put(location, replace(self.without_refusal(location), records=others, claimed=False))
            self._set_location(key, "")

    def doom(self, key: str, row: Mapping[str, Any] | None = None) -> None:
        """Have the row of a deleted record removed, since another record needs its key or a unique value."""
        if (location := self.system_key(key)) is not None:
            others = tuple(each for each in self.get(location).records if each != key)
            self._set_location(key, "")
            place = replace(self.without_refusal(location), doomed_values=digest_of(row) if row else "")
            self.put(location, replace(place, records=others, doomed=not others))

    def start_move(self, location: str, to: str, *, carried: bool = False) -> None:
        self.put(location, replace(self.get(location), move=Move(to)))
        if to:
            self.put(to, replace(self.get(to), awaits=location, carried=carried))

    def abandon_move(self, location: str) -> None:
        if (move := self.get(location).move) is not None:
            self.put(location, replace(self.get(location), move=None))
            if move.to:
                self.put(move.to, replace(self.get(move.to), awaits=""))

    def drop_stale_reservation(self, key: str) -> None:
        """Free a key that awaits a move which a node has planned while it was cut off, and its successor has not.

        No join does that if the node comes back after its successor's copies have expired.
        """
        place = self.get(key)
        if place.awaits and ((move := self.get(place.awaits).move) is None or move.to != key):
            self.put(key, replace(place, awaits=""))

    def finish_move(self, location: str, to: str) -> None:
        """Whatever was under a key is under `to` now, or has been deleted if that is empty."""
        doomed, records = self.get(location).doomed, self.records_at(location)
        carried, vacated_by = bool(to) and self.get(to).carried, self.get(location).vacated_by
        self.abandon_move(location)
        for key in records:
            if to:
                self.relocate(key, to)
            else:
                self.release(key)
        if doomed:
            self.put(location, replace(self.without_refusal(location), doomed=False))
        if doomed and to:
            self.put(to, replace(self.get(to), doomed=True))
        if carried:
            self.put(to, replace(self.get(to), carried=True))
        if vacated_by and to:  # it stays only under a spare key, or if the record has been renamed again
            self.put(to, replace(self.get(to), vacated_by=vacated_by))

    def without_refusal(self, location: str) -> Place:
        """The place without its refusal, whose dead letter is removed."""
        place = self.get(location)
        if place.refusal is not None:
            self._work.late[state.DEAD_LETTERS + place.refusal.letter] = None
        return replace(place, refusal=None)

    def _set_location(self, key: str, location: str, edit: KeyEdit | None = None) -> None:
        if location == key:
            location, edit = "", None
        by, at, is_undated = astuple(edit or KeyEdit("", 0))
        self.put(key, replace(self.get(key), location=location, renamed_at=at, renamed_by=by, is_undated=is_undated))


def copy_places(store: State, name: str, to: str) -> None:
    """Replace the places of one `Route.places` with those of another.  No task may be using either."""
    drop_places(store, to)
    prefix, count = f"{state.PLACES}{name}/", 0
    for some in chunks(store.bucket.items(prefix)):
        store.rows.put_packed({f"{state.PLACES}{to}/{row.key.removeprefix(prefix)}": row.value for row in some})
        count += len(some)
    if count:
        store.rows.put(state.PLACES + to, count)


def drop_places(store: State, name: str) -> None:
    """`name` is a `Route.places`."""
    if store.rows.get(state.PLACES + name) is not None:
        store.rows.delete(state.PLACES + name)
    store.rows.delete_all(list(store.bucket.keys(f"{state.PLACES}{name}/")))


def present_key(work: Work, entity: str, key: str) -> str | None:
    """Follow the renames of the record that has had a key.  Return None if it has been deleted."""
    passed = set[str]()
    while not (merged := work.record(entity, key).merged).exists:
        if merged.moved is None or key in passed:  # a parked record points back
            return None
        passed.add(key)
        key = merged.moved.key
    return key


def may_have_row(work: Work, route: Route, record: Record) -> bool:
    """Whether a one-way flow has yet to deliver a record's last change.

    Once it has delivered a deletion, a row with the key is the target's own.
    """
    merged, flow, place = record.merged, route.flow, Places(work, route).get(record.key)
    if place.location:
        return True
    if not merged.version or merged.moved is not None:
        return False
    if place.change or work.get(state.DEAD_LETTERS + dead_letters.delivery_id(flow, record.key)):
        return True
    cursor = cursors.load(work.state, flow.name, route.fingerprint)
    return cursor is None or cursors.may_lack(work.state, cursor, merged.version)
