"""The work of `Map.edit` and `Map.replace`, for blocking and asyncio handles alike.

Both turn an object into the value that the map should have, check that this reads back as the object, look up the types
of the fields to write, and write one batch. They do no I/O: they are generators that yield each call to the bucket.
Each first tries without the lookup: a replacement on the condition that the map has only plain values, and an edit on
the condition that the key is as it was read, and that the changed fields have the types that their values suggest.

Both wait for their turn at the key. Other writes do not, and merge with them as the writes of another node would. Only
a removal can make a planned batch wrong, so the batch requires what it builds on, and is planned again if that is gone.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, TypeAlias

from crdtsync.datatypes import conditions, lwwregister
from crdtsync.datatypes import map as map_type
from crdtsync.datatypes.registry import BY_NAME, RECORDS, TYPES
from crdtsync.errors import (
    BatchMisuse,
    BatchTooLarge,
    Conflict,
    CrdtsyncError,
    DeadlineExceeded,
    InvalidValue,
    KeyLocked,
    OutcomeUnknown,
    Unreachable,
)
from crdtsync.handles.backoff import Backoff
from crdtsync.handles.base import R, expiry_operations
from crdtsync.handles.batches import Batch
from crdtsync.handles.conversion import (
    class_of,
    copied,
    differences,
    dump,
    dump_exactly,
    has_text_keys,
    is_object,
    load,
    read_back,
    shown,
)
from crdtsync.handles.merging import ABSENT, merged, same
from crdtsync.handles.records import not_a_record, place_inside
from crdtsync.handles.save_plan import Held, SavePlan, changed_slots, likely_objects
from crdtsync.handles.turns import Turn
from crdtsync.kernels import fields_not_scalar
from crdtsync.rows.keys import MAP, Place, top
from crdtsync.rows.times import Duration

if TYPE_CHECKING:
    from crdtsync.handles.base import Backend, Operation


class Call(NamedTuple):
    """Asks for the result of a method of `Backend`: `lookup`, `view`, `lock` or `unlock`."""

    method: str
    arguments: tuple[Any, ...]


PLAIN_TYPES = (lwwregister.NAME, map_type.NAME)  # of the fields that are overwritten, whatever they hold
ATTEMPTS = 20  # of one save
SILENCE = (DeadlineExceeded, OutcomeUnknown, Unreachable)  # after these, a call to unlock would only wait as long again
Step: TypeAlias = "Call | list[Operation] | float"  # a list asks for a batch, and a float for a pause in seconds
Steps = Generator[Step, Any, R]


def advance(refused: Callable[[CrdtsyncError], CrdtsyncError], steps: Steps[Any], answer: Any) -> Step | StopIteration:
    """Give a generator the result or the exception of its last step. Returns its next step, or its end."""
    try:
        return steps.throw(answer) if isinstance(answer, Exception) else steps.send(answer)
    except StopIteration as end:
        return end
    except CrdtsyncError as error:
        raise refused(error) from error.__cause__


def _locked_lookup(turn: Turn, place: Place, places: list[Place]) -> Steps[list[Held]]:
    backoff = None
    while True:
        try:
            turn.wait_in_process()
            turn.is_locked = True
            held: list[Held] = yield Call("lock", (place.name, turn.owner, places))
        except KeyLocked as error:
            backoff = backoff or Backoff(None)
            yield backoff.after(error)
        except SILENCE:
            turn.is_locked = False
            raise
        else:
            turn.stop_waiting()
            return held


def unlocking(turn: Turn, place: Place) -> Steps[None]:
    """Leave a turn. A lock that cannot be released ends by itself."""
    if turn.leave():
        with suppress(CrdtsyncError):
            yield Call("unlock", (place.name, turn.owner))


def writing(turn: Turn, place: Place, operations: list[Operation]) -> Steps[None]:
    """Write in this turn. Raises Conflict if the turn is lost, and KeyError if a plan is outdated."""
    batch, verb = turn.open_batch(), conditions.UNLOCKED
    if turn.is_locked:
        verb = conditions.UNLOCK if batch is None and turn.users == 1 else conditions.LOCKED
    try:
        yield [*operations, turn.condition(verb, place)]
    except SILENCE:
        turn.is_locked = False
        raise
    turn.saves += 1
    turn.unapplied = batch or turn.unapplied
    turn.is_locked &= verb is not conditions.UNLOCK


def replacing(backend: Backend, turn: Turn, place: Place, record: Any, ttl: Duration | None) -> Steps[None]:
    """Make a map equal to a record."""
    expiry = expiry_operations(place, ttl)
    new = _storable(backend, place, record)
    if not isinstance(new, dict):
        raise not_a_record(place, record)
    # A batch of plain values is right whatever came before it, so it waits for its turn without taking the lock.
    needs_lock = bool(getattr(new, "declared", None))
    for _ in range(ATTEMPTS):
        held, assumed = None, [(RECORDS.require_plain, place, None)]
        if needs_lock or turn.open_batch() is not None:  # a condition that fails would fail the caller's whole batch
            slots = list(changed_slots(backend, place, ABSENT, new))
            found = yield from _locked_lookup(turn, place, slots) if needs_lock else _lookup(slots)
            if any(kind not in PLAIN_TYPES for each in found for kind in each):
                _check_untouched(backend, turn.open_batch(), place)
            held, assumed = {slot.fields: each for slot, each in zip(slots, found, strict=True)}, []
        plan = SavePlan(backend, held, replaces=True)
        try:
            kept = plan.change_map(place, ABSENT, new)
        except CrdtsyncError:
            if held is not None:
                raise
            needs_lock = True  # a value that is too large for a register may be that of a set
            continue
        if needs_lock or not plan.has_differences:
            if is_object(record):
                _check_vanished(plan, place, kept, class_of(record))
            deadlines = yield from _keeping_deadlines(plan, place, kept)
            try:
                return (yield from writing(turn, place, [*assumed, *plan.operations, *deadlines, *expiry]))
            except KeyLocked:
                raise
            except (Conflict, KeyError):
                pass
        needs_lock = True
    raise _outrun(place)


def _lookup(places: list[Place]) -> Steps[list[Held]]:
    return (yield Call("lookup", (places,))) if places else []


def _outrun(place: Place) -> Conflict:
    return Conflict(f"Other writers have removed parts of {_named(place)} during {ATTEMPTS} attempts to save it.")


def _check_untouched(backend: Backend, batch: Batch | None, place: Place) -> None:
    """Raise BatchMisuse if the open batch has written to a key, which makes a difference to its value wrong."""
    if batch is None or batch.bucket != backend.name:
        return
    if any(each.name == place.name and verb.run is not conditions.at_node for verb, each, _ in batch.operations):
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
    if has_text_keys(value):
        fields = dict(value)
    else:
        fields = {place_inside(backend, place, name, MAP).fields[-1]: item for name, item in value.items()}
    for name in fields_not_scalar(fields):
        fields[name] = _storable(backend, place_inside(backend, place, name, MAP), fields[name])
    return fields


def drafting(backend: Backend, turn: Turn, place: Place, kind: type[R], ttl: Duration | None) -> Steps[Draft[R]]:
    """Wait for the turn, and read the object of an `edit`. Raises as `Draft`."""
    expiry_operations(place, ttl)  # an invalid `ttl` is refused before the block runs
    [stored] = yield from _locked_lookup(turn, place, [place])
    return Draft(backend, turn, place, stored, kind)


class Draft(Generic[R]):
    """The object of one `edit`, with the stored value that it was read from."""

    def __init__(self, backend: Backend, turn: Turn, place: Place, stored: dict[str, Any], kind: type[R]) -> None:
        """Raises InvalidValue, and KeyError if nothing is stored and the class has fields without a default."""
        self._backend, self._place, self._stored, self._kind, self._where = backend, place, stored, kind, _named(place)
        self._turn, self._saves = turn, turn.saves
        try:
            self.record: R = load(copied(stored), kind, self._where)
        except InvalidValue:
            if stored or not isinstance(getattr(kind, "__origin__", kind), type):
                raise
            raise self._missing() from None
        self._before = dump(self.record, self._where, kind)

    def saving(self, ttl: Duration | None) -> Steps[None]:
        """Write what has changed in the object."""
        backend, place, turn = self._backend, self._place, self._turn
        expiry, after = expiry_operations(place, ttl), dump(self.record, self._where, self._kind)
        if same(self._before, after):
            if expiry:
                yield expiry
            return None
        new = self._new_value(after)
        if (likely := self._likely_plan(new)) is not None:
            with suppress(KeyError, BatchTooLarge):  # its conditions count towards the size
                return (yield from self._writing(*likely, [turn.condition(conditions.UNTOUCHED, place)], expiry))
        slots = [place, *changed_slots(backend, place, self._stored, new)]
        held = yield from _lookup(slots)
        for _ in range(ATTEMPTS):
            planned = self._plan(new, {slot.fields: each for slot, each in zip(slots, held, strict=True)})
            try:
                return (yield from self._writing(*planned, [], expiry))
            except KeyError:
                held = yield from _lookup(slots)
            except Conflict:  # the lock is lost, which does not matter if nobody has used it to change the record
                held = yield from _locked_lookup(turn, place, slots)
                if not same(held[0], self._stored):
                    raise
        raise _outrun(place)

    def _writing(
        self, plan: SavePlan, outcomes: list[dict[str, Any]], first: list[Operation], last: list[Operation]
    ) -> Steps[None]:
        deadlines = yield from _keeping_deadlines(plan, self._place, *outcomes)
        yield from writing(self._turn, self._place, [*first, *plan.operations, *deadlines, *last])

    def _likely_plan(self, new: Any) -> tuple[SavePlan, list[dict[str, Any]]] | None:
        """Like `_plan`, for the map as it was read. The plan requires the types that it assumes. None: look them up."""
        turn, held, assumed = self._turn, {self._place.fields: self._stored}, []
        if turn.users > 1 or turn.saves or turn.open_batch() is not None:  # a failed condition would fail that batch
            return None
        try:
            for inner, value in likely_objects(self._backend, self._place, self._stored, new):
                if _is_ambiguous(inner, value):
                    return None
                held[inner.fields] = {TYPES[inner.code].name: value}
                assumed.append(inner)
            plan, outcomes = self._plan(new, held)
        except CrdtsyncError:  # which may be due to a wrong assumption
            return None
        plan.needed = assumed  # and the others exist if the key is untouched
        return plan, outcomes

    def _plan(self, new: Any, held: dict[tuple[str, ...], Held]) -> tuple[SavePlan, list[dict[str, Any]]]:
        """Return the plan, and the values that the map may have after it."""
        place, stored, turn = self._place, self._stored, self._turn
        present = held.pop(place.fields)
        if stored and not present:  # it has expired or was deleted, and a few changed fields are no record
            raise self._missing()
        outcome = new
        if present is not stored and not same(present, stored):
            outcome = merged(present, stored, new, whole=True)
            hint = "Another writer has changed the record since it was read. Repeat the edit."
            load(copied(outcome), self._kind, f"Together with a concurrent change, {self._where}", hint)
        plan = SavePlan(self._backend, held, replaces=False)
        plan.needed += [place] if stored else []
        kept = plan.change_map(place, stored, new)
        _check_vanished(plan, place, kept, self._kind)
        is_unseen = turn.unapplied is not None and turn.unapplied.open and turn.unapplied is not turn.open_batch()
        if is_unseen or (plan.overwritten is not None and turn.saves != self._saves):
            raise Conflict(
                f"Another edit on this thread has changed {_named(plan.overwritten or place)} during the block.",
                hint="Repeat the edit. Inside the block of a blocking `edit`, do not await, and do not edit its key.",
            )
        return plan, [kept, outcome]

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


def _is_ambiguous(place: Place, value: Any) -> bool:
    """Return whether a field's value may be that of several types at once, or is probably not a register's."""
    if isinstance(value, dict):
        return value.keys() <= BY_NAME.keys()
    return place.code == lwwregister.CODE and isinstance(value, set)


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


def _keeping_deadlines(plan: SavePlan, place: Place, *outcomes: dict[str, Any]) -> Steps[list[Operation]]:
    """Return the operations that restore the deadlines of a map and its parents, which it loses while it is empty."""
    if not plan.starts_over and not any(map(_has_only_empty_maps, outcomes)):
        return []
    operations, maps = [], [top(place.name, MAP)]
    for field in place.fields:
        maps.append(maps[-1].inside(field, MAP, len(place.fields)))
    for around in maps:
        operations += expiry_operations(around, (yield Call("view", (around, "own_ttl"))))
    return operations


def _has_only_empty_maps(value: Any) -> bool:
    return isinstance(value, dict) and all(map(_has_only_empty_maps, value.values()))
