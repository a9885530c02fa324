"""Finds the edits that services have made through the store's API.

The merged state has a copy of the values that the hub wrote to the record's map.  Any difference is such an edit.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import partial
from itertools import chain
from operator import attrgetter
from typing import Any

from crdtsync.hub.kit.equality import equal
from crdtsync.hub.kit.json_null import parsed
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.records.merged import Merged, doubt_name
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.stored import read_published
from crdtsync.hub.spec import STORE
from crdtsync.hub.stages.merge import level_conflicts
from crdtsync.hub.stages.merge.calls import Call, Replay, Values
from crdtsync.hub.stages.merge.candidates import Editor, candidates_of
from crdtsync.hub.stages.merge.conflicts import Conflicts
from crdtsync.hub.stages.merge.policies import Policies
from crdtsync.hub.stages.merge.races import DELETED, Note, Race, notes_of
from crdtsync.hub.stages.merge.write_checks import WriteChecks, comparable
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import ACCUMULATING, EXISTS, next_edit, time_of
from crdtsync.hub.store.logs import dead_letters

log = logging.getLogger("crdtsync.hub")
CLOCK_TOLERANCE = 1.0  # seconds by which a write must precede a deletion to count as the earlier of the two
UNKNOWN_CHANGE = (
    "A program has written this value without knowing of another system's change, so the hub cannot tell what it has "
    "changed. The record has all changes but the program's. Give the value that includes it."
)


def races_in(note: Note) -> list[Race]:
    """Return the programs' changes.  If a hub has written at their side too, they differ from its merged state."""
    if note.merged is None:
        return note.races
    values = read_published(note.merged or None).values

    def is_programs(race: Race) -> bool:
        merged = values.get(race.field)
        return not equal(comparable({race.field: race.value(merged)}, values)[race.field], merged)

    is_deletion = bool(values) and any(race.field == DELETED for race in note.races)
    return note.races if is_deletion else list(filter(is_programs, note.races))


def restore_map(record: Record, stored: Values) -> None:
    """Take back what a service has written to the map of a derived record."""
    values = record.merged.values
    present = comparable(stored, values)
    if any(present.get(name) != values.get(name) for name in present.keys() | values.keys()):
        log.warning("%s is derived, so the hub takes back a write through the API", record.name)
        record.delete, record.updates = True, dict(values)


def _letter_id(record: Record) -> str:
    return "r" + state.digest(record.name)[:15]


class ServiceEdits:
    def __init__(self, fields: Fields, policies: Policies, conflicts: Conflicts, checks: WriteChecks) -> None:
        self._fields, self._policies, self._conflicts, self._checks = fields, policies, conflicts, checks

    def note(self, record: Record, editors: list[Editor], stored: Values, calls: list[Call]) -> None:
        """Turn the differences between a record and its `stored` map into edits of the store."""
        merged, when = record.merged, record.cause.stored_at or record.clock.time()
        notes = notes_of(self._conflicts.store, record.name) if merged.exists else ()
        noted = chain.from_iterable(map(races_in, notes))
        races = sorted((each for each in noted if each.time > merged.deleted_at), key=attrgetter("time"))
        if self._is_rest_of_deleted_map(merged, stored, races):
            stored, races = {name: stored[name] for name in stored.keys() & self._fields.ledgers}, []
        split = {race.field for race in races if self._has_two_types(record, race.field, stored)}
        changes = self._checks.changes(stored | {name: merged.values.get(name) for name in split}, merged.values)
        races = self._new_races(record, races)
        given, edits = self._accepted(record, races, changes or {}, calls if changes is not None else [])
        if changes is None or edits is None:
            edits = self._deletion(merged, stored)
        elif (edits or not changes) and not merged.exists:
            edits[EXISTS] = True
        raced = self._take_races(record, races, given)
        for name, value in edits.items():
            if name in raced and equal(value, raced[name]):
                continue
            old = merged.values.get(name)
            if name != EXISTS and value is not None and self._is_merge_result(merged, editors, name, value):
                record.touch([name])
            elif name == EXISTS or not equal(value, old):
                policy, seen = self._policies.field(name).merge, max(merged.time_of(name), merged.deleted_at)
                merged.store_edits[name] = next_edit(policy, merged.store_edits.get(name), old, value, when, seen)
                record.touch([name])
                record.note_steps(STORE, merged.store_edits, [name], is_certain=True)
                record.merged_changed, record.cause.time = True, max(record.cause.time, when)

    def _is_rest_of_deleted_map(self, merged: Merged, stored: Values, races: list[Race]) -> bool:
        """The fields that the hub has written meanwhile outlast a deletion, and have a note of their removal."""
        removed = {race.field for race in races if race.value(None) is None}
        # A program may also have removed each field that it knew.
        has_lost_fields = any(value is not None and name not in stored for name, value in merged.values.items())
        rest = stored.keys() - self._fields.ledgers
        is_rest_hubs = rest <= removed and all(equal(stored[name], merged.values.get(name)) for name in rest)
        return bool(races) and (DELETED in removed or has_lost_fields) and is_rest_hubs

    def _has_two_types(self, record: Record, name: str, stored: Values) -> bool:
        """Whether a field is a nested map at one side and a register at the other.  The record's map shows both."""
        if not isinstance(stored.get(name), dict):
            return False
        nested = self._conflicts.store.bucket.map(record.name).map(name).value
        return bool(nested) and not equal(comparable({name: nested}, record.merged.values)[name], stored[name])

    def _new_races(self, record: Record, races: list[Race]) -> list[Race]:
        """A note can outlast its merge, and another node can write it again.  Half of a write may look valid then."""
        if not races:
            return []
        refused = self._conflicts.store.rows.get(state.DEAD_LETTERS + _letter_id(record), {}).get("races", ())
        edits, skipped = record.merged.store_edits, {DELETED, *self._fields.ledgers}
        return [
            race
            for race in races
            if race.field not in skipped
            and [race.field, race.time] not in refused
            and (self._policies.field(race.field).merge in ACCUMULATING or time_of(edits.get(race.field)) < race.time)
        ]

    def _values_of(self, merged: Merged, races: list[Race]) -> Values:
        given: Values = {}
        for race in races:
            last = merged.store_edits.get(race.field)
            given[race.field] = race.value(given.get(race.field, last and parsed(last.value)))
        return comparable(given, merged.values)

    def _take_races(self, record: Record, races: list[Race], values: Values) -> Values:
        """Take the writes that were made without knowing the hub's value.  Returns the values of the new ones."""
        merged, taken, latest = record.merged, Values(), {race.field: race for race in races}
        for name, value in values.items():
            race, last, policy = latest[name], merged.store_edits.get(name), self._policies.field(name).merge
            if policy in ACCUMULATING:
                taken |= {name: value} if self._ask(record, race, value) else {}
            else:
                merged.store_edits[name] = next_edit(policy, last, None, value, race.time, merged.deleted_at)
                record.touch([name])
                record.merged_changed, record.cause.time = True, max(record.cause.time, race.time)
                taken[name] = value
        return taken

    def _ask(self, record: Record, race: Race, value: Any) -> bool:
        """A write has only the new total or set, so its change is unknown.  Returns whether the question is new."""
        slot, id, ours = (
            doubt_name(race.field, STORE),
            state.digest(record.name, race.field, race.time)[:12],
            record.merged.values.get(race.field),
        )
        if (mark := record.merged.conflicts.get(slot)) is not None and mark.id == id:
            return False
        spec = self._policies.field(race.field)
        row = level_conflicts.new_row(record, STORE, race.field, spec, ours, value, UNKNOWN_CHANGE, id)
        self._conflicts.close(record, slot, "lapsed", ours, reason="A later write has raised the same question.")
        self._conflicts.add(record, slot, row | {"kind": "review", "policy": spec.merge, "link": STORE}, race.time)
        return True

    def predates_deletion(self, record: Record, stored: Values) -> bool:
        """Whether the map of a deleted record was written before the deletion, as by a device that was offline."""
        merged, when = record.merged, record.cause.stored_at
        if merged.exists or not when or stored.keys() <= self._fields.ledgers:
            return False
        return when + CLOCK_TOLERANCE < min(merged.deleted_at, record.clock.time())

    def _deletion(self, merged: Merged, stored: Values) -> Values:
        """Return the edit of a map that has nothing but ledgers."""
        kept = self._fields.ledgers if stored else ()  # a movement may have followed the deletion
        had_values = any(value is not None and name not in kept for name, value in merged.values.items())
        return {EXISTS: False} if merged.exists and had_values else {}

    def _accepted(
        self, record: Record, races: list[Race], changes: Values, calls: list[Call]
    ) -> tuple[Values, Values | None]:
        """Return the valid values of the races and of the map's changes, typed and sealed.  None is a deletion.

        They are checked together, since one call may have fields in both.
        """
        given = self._values_of(record.merged, races)
        with suppress(Invalid, ValueError):
            self._checks.check(given | changes, record.merged.values)
            return self._stored_forms(record, given), self._stored_forms(record, changes)
        replay = Replay(record.merged.values, self._fields.ledgers, partial(self._check, record))
        replay.run(calls, given | changes)
        if replay.error is not None:
            self._refuse(record, replay.refused, races, replay.error)
        if replay.is_deleted:
            return {}, None
        kept = self._stored_forms(record, replay.kept)
        in_map = {name: value for name, value in kept.items() if name in changes or name not in given}
        return {name: kept[name] for name in given if name in kept}, in_map

    def _check(self, record: Record, changes: Values) -> None:
        self._checks.check(changes, record.merged.values)
        self._stored_forms(record, changes)

    def _stored_forms(self, record: Record, values: Values) -> Values:
        held = record.merged.values
        return {name: self._fields.stored_form(record.key, name, value, held) for name, value in values.items()}

    def _refuse(self, record: Record, values: Values, races: list[Race], error: Exception) -> None:
        """The report has the values, since no other system has them."""
        log.warning("%s: the hub ignores a write through the API: %s", record.name, error)
        names, kept = list(values), Values()
        for name, value in values.items():
            with suppress(Invalid, ValueError):  # the reason has a value that does not fit its type
                kept |= self._stored_forms(record, {name: value})
        reason = f"The hub has taken back a program's write of {', '.join(names)}. {error}"
        about = {"entity": record.entity, "key": record.key, "reason": reason, "payload": kept or None}
        letter = dead_letters.letter(_letter_id(record), record.clock.time(), "report", STORE, None, **about)
        record.rows[state.DEAD_LETTERS + letter["id"]] = letter | {"races": [[each.field, each.time] for each in races]}
        # The merge overwrites only the record's own fields, and no counter or set.  The rest would be refused again.
        record.removed = (*record.removed, *names)

    def _is_merge_result(self, merged: Merged, editors: list[Editor], name: str, value: Any) -> bool:
        """Whether a value is the merge of the systems' edits: then another hub wrote it, during a partition."""
        try:
            return equal(self._policies.choose(name, candidates_of(merged, editors, name)).value, value)
        except Exception:
            return False
