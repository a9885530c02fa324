"""Finds the edits that services have made through the store's API.

The merged state has a copy of the values that the hub wrote to the record's map.  Any difference is such an edit.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Set
from itertools import chain
from operator import attrgetter
from typing import Any

from crdtsync.hub.kit.deep_values import is_text_of
from crdtsync.hub.kit.equality import equal
from crdtsync.hub.kit.json_null import EXACT_FORMS, as_none, parsed
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.mapping.validation import Validator
from crdtsync.hub.mapping.values import plain
from crdtsync.hub.records.merged import Merged, doubt_name
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.stored import read_published
from crdtsync.hub.spec import STORE
from crdtsync.hub.stages.merge import level_conflicts
from crdtsync.hub.stages.merge.candidates import Editor, candidates_of
from crdtsync.hub.stages.merge.conflicts import Conflicts
from crdtsync.hub.stages.merge.policies import Policies
from crdtsync.hub.stages.merge.races import DELETED, Note, Race, notes_of
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import ACCUMULATING, EXISTS, next_edit
from crdtsync.hub.store.logs import dead_letters

log = logging.getLogger("crdtsync.hub")
CLOCK_TOLERANCE = 1.0  # seconds by which a write must precede a deletion to count as the earlier of the two
BOTH_TYPES = {"map", "lwwregister"}
UNKNOWN_CHANGE = (
    "A program has written this value without knowing of another system's change, so the hub cannot tell what it has "
    "changed. The record has all changes but the program's. Give the value that includes it."
)


def comparable(stored: dict[str, Any], merged: dict[str, Any]) -> dict[str, Any]:
    """A map's values in the form that the hub's own rows have, in which sets and tuples are lists."""
    values = {}
    for name, value in stored.items():
        try:
            is_exact = type(merged.get(name)) in EXACT_FORMS and equal(parsed(merged[name]), value)
            values[name] = merged[name] if is_exact or is_text_of(value, merged.get(name)) else plain(value)
        except (TypeError, ValueError):
            values[name] = value
    return values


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


def restore_map(record: Record, stored: dict[str, Any]) -> None:
    """Take back what a service has written to the map of a derived record."""
    values = record.merged.values
    present = comparable(stored, values)
    if any(present.get(name) != values.get(name) for name in present.keys() | values.keys()):
        log.warning("%s is derived, so the hub takes back a write through the API", record.name)
        record.delete, record.updates = True, dict(values)


def _has_two_types(value: Any) -> bool:
    return isinstance(value, dict) and value.keys() == BOTH_TYPES


class ServiceEdits:
    def __init__(self, fields: Fields, policies: Policies, conflicts: Conflicts, validator: Validator) -> None:
        self._fields, self._policies, self._conflicts, self._validator = fields, policies, conflicts, validator

    def note(self, record: Record, editors: list[Editor], stored: dict[str, Any]) -> None:
        """Turn the differences between a record and its `stored` map into edits of the store."""
        merged, when = record.merged, record.cause.stored_at or record.clock.time()
        notes = notes_of(self._conflicts.store, record.name) if merged.exists else ()
        noted = chain.from_iterable(map(races_in, notes))
        races = sorted((each for each in noted if each.time > merged.deleted_at), key=attrgetter("time"))
        if self._is_rest_of_deleted_map(merged, stored, races):
            stored, races = {name: stored[name] for name in stored.keys() & self._fields.ledgers}, []
        raced = self._take_races(record, [race for race in races if race.field != DELETED])
        # The map shows both sides of a field that is a register at one and a nested map at the other.
        split = {race.field for race in races if _has_two_types(stored.get(race.field))}
        for name, value in self._differences(
            record, stored | {name: merged.values.get(name) for name in split}
        ).items():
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

    def _is_rest_of_deleted_map(self, merged: Merged, stored: dict[str, Any], races: list[Race]) -> bool:
        """The fields that the hub has written meanwhile outlast a deletion, and have a note of their removal."""
        removed = {race.field for race in races if race.value(None) is None}
        # A program may also have removed each field that it knew.
        has_lost_fields = any(value is not None and name not in stored for name, value in merged.values.items())
        rest = stored.keys() - self._fields.ledgers
        is_rest_hubs = rest <= removed and all(equal(stored[name], merged.values.get(name)) for name in rest)
        return bool(races) and (DELETED in removed or has_lost_fields) and is_rest_hubs

    def _take_races(self, record: Record, races: list[Race]) -> dict[str, Any]:
        """Take the writes that were made without knowing the hub's value.  Returns the values of the new ones."""
        merged, taken = record.merged, dict[str, Any]()
        for race in races:
            last = merged.store_edits.get(race.field)
            given = (
                {race.field: race.value(last and parsed(last.value))} if race.field not in self._fields.ledgers else {}
            )
            for name, value in self._accepted(record, comparable(given, merged.values)).items():
                policy = self._policies.field(name).merge
                if policy in ACCUMULATING:
                    taken |= {name: value} if self._ask(record, race, value) else {}
                elif last is None or last.time < race.time:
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

    def predates_deletion(self, record: Record, stored: dict[str, Any]) -> bool:
        """Whether the map of a deleted record was written before the deletion, as by a device that was offline."""
        merged, when = record.merged, record.cause.stored_at
        if merged.exists or not when or stored.keys() <= self._fields.ledgers:
            return False
        return when + CLOCK_TOLERANCE < min(merged.deleted_at, record.clock.time())

    def _differences(self, record: Record, stored: dict[str, Any]) -> dict[str, Any]:
        merged, ledgers = record.merged, self._fields.ledgers
        values = {name: value for name, value in stored.items() if name != EXISTS and name not in ledgers}
        if not values:
            kept = ledgers if stored else ()  # a movement may have followed the deletion
            had_values = any(value is not None and name not in kept for name, value in merged.values.items())
            return {EXISTS: False} if merged.exists and had_values else {}
        values |= {name: None for name in merged.values if name not in stored and name not in ledgers}
        differing = {name: new for name, new in values.items() if not equal(merged.values.get(name), new)}
        changed = self._accepted(record, differing)
        return changed if merged.exists or (differing and not changed) else changed | {EXISTS: True}

    def _accepted(self, record: Record, values: dict[str, Any]) -> dict[str, Any]:
        """A service's values in the fields' types.  One that does not fit is reported and overwritten."""
        accepted = {}
        for name, value in values.items():
            try:
                accepted[name] = self._fields.stored_form(record.key, name, value, record.merged.values)
            except (Invalid, ValueError) as error:
                self._refuse(record, [name], error)
        refused, errors = dict[str, Any](), list[Exception]()
        while accepted and self._validator.needed and (violations := self._violations(record, accepted)):
            refused |= {name: accepted.pop(name) for name in self._causes(record, accepted, violations.keys())}
            errors += violations.values()
        if refused:
            self._refuse(record, list(refused), errors[0], refused)
        return accepted

    def _violations(self, record: Record, values: dict[str, Any]) -> Mapping[str, Exception]:
        """References are not checked.  The other record may be on its way, and a write to the store cannot wait."""
        try:
            return dict(self._validator.violations(as_none(self._fields.unseal(record.merged.values | values))))
        except (Invalid, ValueError) as error:
            return {"": error}

    def _causes(self, record: Record, values: dict[str, Any], violated: Set[str]) -> list[str]:
        """Return the fields that cause a violation alone, or without which it goes away.  If there are none, all.

        The store does not keep a program's writes apart, so that is how the valid ones are told from the others.
        """
        new = violated - self._violations(record, {}).keys()

        def is_cause(name: str) -> bool:
            others = {other: value for other, value in values.items() if other != name}
            is_needed = not violated <= self._violations(record, others).keys()
            return is_needed or not new.isdisjoint(self._violations(record, {name: values[name]}))

        return list(filter(is_cause, values)) or list(values)

    def _refuse(self, record: Record, names: list[str], error: Exception, kept: dict[str, Any] | None = None) -> None:
        """The report has the `kept` values, since no other system has them.  Personal ones have to be sealed."""
        log.warning("%s: the hub ignores a write through the API: %s", record.name, error)
        reason = f"The hub has taken back a program's write of {', '.join(names)}. {error}"
        about = {"entity": record.entity, "key": record.key, "reason": reason, "payload": kept}
        letter = dead_letters.letter("r" + state.digest(record.name)[:15], record.clock.time(), "report", STORE, None)
        record.rows[state.DEAD_LETTERS + letter["id"]] = letter | about
        # The merge overwrites only the record's fields.  Any other would stay, in clear text, and be refused again.
        record.removed = (*record.removed, *(name for name in names if name not in record.merged.values))

    def _is_merge_result(self, merged: Merged, editors: list[Editor], name: str, value: Any) -> bool:
        """Whether a value is the merge of the systems' edits: then another hub wrote it, during a partition."""
        try:
            return equal(self._policies.choose(name, candidates_of(merged, editors, name)).value, value)
        except Exception:
            return False
