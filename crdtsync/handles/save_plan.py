"""Plans the operations that take a map from one value to another, and keep the type of each field."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from crdtsync.datatypes import lwwregister
from crdtsync.datatypes import map as map_type
from crdtsync.datatypes.entries import REQUIRE
from crdtsync.datatypes.registry import BY_NAME, RECORDS
from crdtsync.handles.field_changes import steps_to, vanishes
from crdtsync.handles.merging import ABSENT, declared_in, is_from_object, merged, same
from crdtsync.handles.records import assignment, place_inside, record_operations
from crdtsync.kernels import fields_not_scalar, fields_unlike
from crdtsync.rows import values
from crdtsync.rows.keys import MAP, Place

if TYPE_CHECKING:
    from crdtsync.handles.base import Backend, Operation

TRUE, FALSE = values.encode(True), values.encode(False)
Held = dict[str, Any]  # what a field holds now, as {type name: value}


def changed_slots(backend: Backend, place: Place, old: Any, new: dict[str, Any]) -> Iterator[Place]:
    """Yield the untyped places of the fields that differ, at every depth. Raises InvalidKey."""
    for name in _changed(old, new):
        inner = place_inside(backend, place, name, MAP)
        yield slot_of(inner)
        if isinstance(new[name], dict):
            yield from changed_slots(backend, inner, _field(old, name), new[name])


def likely_objects(backend: Backend, place: Place, old: Any, new: dict[str, Any]) -> Iterator[tuple[Place, Any]]:
    """Yield the object, and its value, that each changed field of `old` most likely is. Raises InvalidKey."""
    for name in _changed(old, new):
        if (previous := _field(old, name)) is not ABSENT:
            code = declared_in(new).get(name, MAP if isinstance(previous, dict) else lwwregister.CODE)
            yield (inner := place_inside(backend, place, name, code)), previous
            if code == MAP and isinstance(new[name], dict):
                yield from likely_objects(backend, inner, previous, new[name])


def slot_of(place: Place) -> Place:
    """Return the untyped place of the key or field that holds an object."""
    return Place(place.name, place.fields, b"", place.prefix[:-1], ())


def _changed(old: Any, new: dict[str, Any]) -> list[str]:
    """Return the fields of `new` that differ from those of `old`, which may be any value or ABSENT."""
    if not isinstance(old, dict):
        return list(new)
    return [name for name in fields_unlike(old, new) if name not in old or not same(old[name], new[name])]


def _field(value: Any, name: str) -> Any:
    return value.get(name, ABSENT) if isinstance(value, dict) else ABSENT


class SavePlan:
    """The operations of one `edit` or `replace`.

    An edit touches only the fields that differ from its old value. A replacement has no old value: it assigns every
    field and removes all others, whatever they are by then.
    """

    def __init__(self, backend: Backend, held: dict[tuple[str, ...], Held] | None, *, replaces: bool) -> None:
        """`held` has the present content of each of the `changed_slots`, by its path.

        With None, the plan is that for empty slots. It is also right for a map that `map.require_plain` accepts.
        """
        self._backend, self._held, self._replaces = backend, held or {}, replaces
        self._is_blind = held is None
        self._absent: list[Place] = []  # the objects that the operations are wrong with
        self._writes: list[Operation] = []
        self._removals: list[Operation] = []
        self.vanished: list[Place] = []  # the CRDTs that end up empty, and so leave the record
        self.needed: list[Place] = []  # the objects that the operations are wrong without
        self.has_differences = False  # whether a CRDT's operations depend on its value
        self.overwritten: Place | None = None  # a plain field that has changed since the edit has read it
        self.starts_over = False  # whether a field is removed before it is written

    @property
    def operations(self) -> list[Operation]:
        """The operations. Removals come last, because a key that becomes empty on the way loses its deadline."""
        required = [(REQUIRE, each, TRUE) for each in self.needed] + [(REQUIRE, each, FALSE) for each in self._absent]
        return [*required, *self._writes, *self._removals]

    def change_map(self, place: Place, old: Any, new: dict[str, Any]) -> dict[str, Any]:
        """Plan the change of a map, and return the value that it will have. Raises the errors of `Map.edit`."""
        kept, declared, removals = dict(new), declared_in(new), len(self._removals) + len(self.vanished)
        changed = _changed(old, new)
        if not self._held:  # all slots are empty, so the scalars are written as `update` writes them
            scalars = {name: new[name] for name in changed}
            others = (*fields_not_scalar(scalars), *declared)
            changed = [name for name in others if scalars.pop(name, ABSENT) is not ABSENT]
            self._writes += record_operations(self._backend, place, scalars)
        for name in changed:
            kept[name] = self._change(place, name, _field(old, name), new[name], declared)
            if kept[name] is ABSENT:
                del kept[name]
        if self._replaces:
            names = list(map(values.pack_text, new))
            self._removals.append((RECORDS.retain, place, names) if names else (map_type.CLEAR, place, None))
        elif isinstance(old, dict):
            self._removals += [(map_type.REMOVE, place, name.encode()) for name in sorted(old.keys() - new.keys())]
        if place.levels and (not kept or len(self._removals) + len(self.vanished) > removals):
            self._removals.append((RECORDS.ensure, place, None))  # a map that has lost its last field reads as {}
        return kept

    def _change(self, place: Place, name: str, old: Any, new: Any, declared: Any) -> Any:
        """Plan the change of one field, and return its value, or ABSENT."""
        held = self._held.get((*place.fields, name), {})
        # `{}` gives way to any map.
        types = [each for each in held if each != lwwregister.NAME or held[each] != {}] if held else []
        if len(types) > 1:  # concurrent writes have left several types, and the new value settles that
            self._writes.append((map_type.REMOVE, place, name.encode()))
            self._forget(place, name)
            self.starts_over, types, held, old = True, [], {}, ABSENT
        code = BY_NAME[types[0]].code if types else declared.get(name, MAP)
        present = held[types[0]] if types else ABSENT
        if code not in (MAP, lwwregister.CODE):
            inner = place_inside(self._backend, place, name, code)
            self.has_differences = True
            self.needed += [inner] if types and self._replaces else []
            return self._change_crdt(inner, present if self._replaces else old, new, exists=bool(types))
        if self._is_blind and isinstance(new, dict) and new:  # it would stay what it is, a map or one value
            self._absent.append(place_inside(self._backend, place, name, lwwregister.CODE if code == MAP else MAP))
        is_one_value = code == lwwregister.CODE and (present is ABSENT or isinstance(present, dict))
        if is_one_value or not isinstance(new, dict):
            value = merged(present, old, new, whole=True) if isinstance(new, dict) and not self._replaces else new
            if not self._replaces and present is not ABSENT and not same(present, old):
                self.overwritten = place_inside(self._backend, place, name, MAP)
            self._writes.append(assignment(self._backend, place, name, value))
            return value
        inner = place_inside(self._backend, place, name, MAP)
        if code == lwwregister.CODE:  # a plain value makes room for the map
            self._writes.append((RECORDS.ensure, inner, None))
        if map_type.NAME in types and not self._replaces:
            self.needed.append(inner)
        if map_type.NAME not in types and is_from_object(new):  # an object that was removed meanwhile returns whole
            old = ABSENT
        return self.change_map(inner, old, new)

    def _forget(self, place: Place, name: str) -> None:
        path = (*place.fields, name)
        self._held = {fields: held for fields, held in self._held.items() if fields[: len(path)] != path}

    def _change_crdt(self, place: Place, old: Any, new: Any, exists: bool) -> Any:
        steps = steps_to(self._backend, place, old, new)
        for verb, argument in steps:
            (self._writes if verb.writes else self._removals).append((verb, place, argument))
        if not vanishes(place.code, new, exists or any(verb.writes for verb, _ in steps)):
            return new
        self.vanished.append(place)
        return ABSENT
