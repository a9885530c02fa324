"""The work of `Map.edit` and `Map.replace`, for blocking and asyncio handles alike.

Both turn an object into the value that the map should have, check that this reads back as the object, look up the types
of the fields to write, and return one batch of operations. They do no I/O: they are generators that yield each read.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Generic, NamedTuple

from crdtsync.datatypes import lwwregister
from crdtsync.datatypes import map as map_type
from crdtsync.datatypes.registry import TYPES
from crdtsync.errors import BatchMisuse, CrdtsyncError, InvalidValue
from crdtsync.handles.base import R, expiry_operations
from crdtsync.handles.batches import CURRENT
from crdtsync.handles.conversion import (
    class_of,
    copied,
    differences,
    dump,
    dump_exactly,
    is_object,
    load,
    read_back,
    shown,
)
from crdtsync.handles.merging import ABSENT, merged, same
from crdtsync.handles.records import not_a_record, place_inside
from crdtsync.handles.save_plan import SavePlan, changed_slots, slot_of
from crdtsync.rows.keys import MAP, Place, top
from crdtsync.rows.times import Duration

if TYPE_CHECKING:
    from crdtsync.handles.base import Backend, Operation


class Lookup(NamedTuple):
    """Asks for `Backend.lookup(places)`."""

    places: list[Place]


class View(NamedTuple):
    """Asks for `Backend.view(place, name)`."""

    place: Place
    name: str


PLAIN_TYPES = (lwwregister.NAME, map_type.NAME)  # of the fields that are overwritten, whatever they hold
Saving = Generator[Lookup | View, Any, "list[Operation]"]


def advance(
    refused: Callable[[CrdtsyncError], CrdtsyncError], saving: Saving, answer: Any
) -> Lookup | View | list[Operation]:
    """Give a generator the answer to its last read. Returns its next read, or at the end its operations."""
    try:
        return saving.send(answer)
    except StopIteration as end:
        return list(end.value)
    except CrdtsyncError as error:
        raise refused(error) from error.__cause__


def replacing(backend: Backend, place: Place, record: Any, ttl: Duration | None) -> Saving:
    """Return the operations that make a map equal to a record."""
    expiry = expiry_operations(place, ttl)
    new = _storable(backend, place, record)
    if not isinstance(new, dict):
        raise not_a_record(place, record)
    slots = list(changed_slots(backend, place, ABSENT, new))
    held = (yield Lookup(slots)) if slots else []
    if any(kind not in PLAIN_TYPES for each in held for kind in each):
        _check_untouched(backend, place)
    plan = SavePlan(backend, {slot.fields: each for slot, each in zip(slots, held, strict=True)}, replaces=True)
    kept = plan.change_map(place, ABSENT, new)
    if is_object(record):
        _check_vanished(plan, place, kept, class_of(record))
    return plan.operations + (yield from _keeping_deadlines(plan, place, kept)) + expiry


def _check_untouched(backend: Backend, place: Place) -> None:
    """Raise BatchMisuse if the open batch has written to a key, which makes a difference to its value wrong."""
    batch = CURRENT.get()
    if batch is None or not batch.open or batch.bucket != getattr(backend, "name", batch.bucket):
        return
    if any(written.name == place.name for _, written, _ in batch.operations):
        raise BatchMisuse(
            f"{_named(place)} has counters or sets, and this batch has already written to its key.",
            hint="Make `replace` the batch's first write to that key, or end the batch before it.",
        )


def _storable(backend: Backend, place: Place, value: Any) -> Any:
    """Convert the objects in a plain mapping. It declares no types, so its other values stay as `update` takes them."""
    if is_object(value):
        return dump_exactly(value, _named(place))
    if not isinstance(value, Mapping):
        return value
    inside = ((place_inside(backend, place, name, MAP), item) for name, item in value.items())
    return {inner.fields[-1]: _storable(backend, inner, item) for inner, item in inside}


class Draft(Generic[R]):
    """The object of one `edit`, with the stored value that it was read from."""

    def __init__(self, backend: Backend, place: Place, stored: dict[str, Any], kind: type[R]) -> None:
        """Raises InvalidValue, and KeyError if nothing is stored and the class has fields without a default."""
        self._backend, self._place, self._stored, self._kind, self._where = backend, place, stored, kind, _named(place)
        try:
            self.record: R = load(copied(stored), kind, self._where)
        except InvalidValue:
            if stored or not isinstance(getattr(kind, "__origin__", kind), type):
                raise
            raise self._missing() from None
        self._before = dump(self.record, self._where, kind)

    def saving(self, ttl: Duration | None) -> Saving:
        """Return the operations that write what has changed in the object."""
        backend, place, stored = self._backend, self._place, self._stored
        expiry, after = expiry_operations(place, ttl), dump(self.record, self._where, self._kind)
        if same(self._before, after):
            return expiry
        new = self._new_value(after)
        slots = [slot_of(place), *changed_slots(backend, place, stored, new)]
        held = yield Lookup(slots)
        present = held[0].get(map_type.NAME, {})
        if stored and not present:  # it has expired or was deleted, and a few changed fields are no record
            raise self._missing()
        outcome = merged(present, stored, new, whole=True)
        if not same(present, stored):
            hint = "Another writer has changed the record since it was read. Repeat the edit."
            load(copied(outcome), self._kind, f"Together with a concurrent change, {self._where}", hint)
        plan = SavePlan(backend, {slot.fields: each for slot, each in zip(slots, held, strict=True)}, replaces=False)
        kept = plan.change_map(place, stored, new)
        _check_vanished(plan, place, kept, self._kind)
        return plan.operations + (yield from _keeping_deadlines(plan, place, kept, outcome)) + expiry

    def _new_value(self, after: dict[str, Any]) -> Any:
        """Return the stored value with the changes, and with only those defaults that it needs to read back right."""
        kind, where = self._kind, self._where
        try:
            read = read_back(new := merged(self._stored, self._before, after, whole=False), kind, where)
        except InvalidValue:  # a changed object was only a default, and its class needs the other fields too
            read = read_back(new := merged(self._stored, self._before, after, whole=True), kind, where)
        if any(differences(self.record, read)):  # some default would come out differently, as a random id does
            new = merged(new, dump(read, where, kind), after, whole=True)
            self._check_changes(read_back(new, kind, where))
        return new

    def _check_changes(self, read: Any) -> None:
        """Raise InvalidValue if a change does not read back. The class may derive other fields as it likes."""
        changes = [each.path for each in differences(self.record, load(copied(self._stored), self._kind, self._where))]
        for difference in differences(self.record, read):
            if any(path[: len(difference.path)] == difference.path[: len(path)] for path in changes):
                raise difference.error(self._where)

    def _missing(self) -> KeyError:
        return KeyError(" / ".join((self._place.name, *self._place.fields)))


def _named(place: Place) -> str:
    return f"<map {place.name!r}{shown(place.fields)}>"


def _check_vanished(plan: SavePlan, place: Place, kept: dict[str, Any], kind: Any) -> None:
    """Raise InvalidValue unless the class's defaults stand in for the CRDTs that end up empty."""
    if not plan.vanished:
        return
    with suppress(InvalidValue):
        read = dump(read_back(kept, kind, ""), "")
        # An entry of a dict is simply gone, but an attribute would come back with its default.
        if not any(_value_at(read, each.fields[len(place.fields) :]) for each in plan.vanished):
            return
    fields = ", ".join(f"the {TYPES[each.code].name} {each.name!r}{shown(each.fields)}" for each in plan.vanished)
    raise InvalidValue(
        f"The record would not read back, because an empty CRDT is not stored: {fields}.",
        hint="Give such a field its empty value as the default: 0, False or an empty set.",
    )


def _value_at(value: Any, path: tuple[str, ...]) -> Any:
    for name in path:
        value = value.get(name) if isinstance(value, dict) else None
    return value


def _keeping_deadlines(plan: SavePlan, place: Place, *outcomes: dict[str, Any]) -> Saving:
    """Return the operations that restore the deadlines of a map and its parents, which it loses while it is empty."""
    if not plan.starts_over and not any(map(_has_only_empty_maps, outcomes)):
        return []
    operations, maps = [], [top(place.name, MAP)]
    for field in place.fields:
        maps.append(maps[-1].inside(field, MAP, len(place.fields)))
    for around in maps:
        operations += expiry_operations(around, (yield View(around, "own_ttl")))
    return operations


def _has_only_empty_maps(value: Any) -> bool:
    return isinstance(value, dict) and all(map(_has_only_empty_maps, value.values()))
