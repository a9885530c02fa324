"""The handle of the map, and the typed accessors that buckets and maps share."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Protocol, TypeVar, cast

from crdtsync.datatypes import map as map_type
from crdtsync.datatypes.record import single
from crdtsync.errors import CrdtsyncError
from crdtsync.handles.base import Handle, R, expiry_operations
from crdtsync.handles.bounded import BoundedCounter
from crdtsync.handles.bulk import write_each
from crdtsync.handles.conversion import load
from crdtsync.handles.counters import GCounter, PNCounter
from crdtsync.handles.ledger import Ledger
from crdtsync.handles.ranked import FWWRegister, MaxRegister, MinRegister, RankedRegister
from crdtsync.handles.records import FAST, field_operations, record_operations
from crdtsync.handles.registers import Flag, LWWRegister, MVRegister
from crdtsync.handles.saving import Call, Steps, advance, drafting, replacing, unlocking, writing
from crdtsync.handles.scores import DecimalCounter, SortedSet
from crdtsync.handles.sets import GSet, ORSet
from crdtsync.handles.turns import Turn
from crdtsync.kernels import fast_field, fast_handle, fast_item, fast_value
from crdtsync.rows.keys import Place, check_field
from crdtsync.rows.times import Duration

H = TypeVar("H", bound=Handle)


class HandleFactory(Protocol):
    """Creates a handle of the class `kind` for the object `name`."""

    def __call__(self, kind: type[H], name: str, /) -> H: ...


class TypedAccessors:
    """One accessor per type. `name` is a key in a bucket and a field in a map; an invalid one raises InvalidKey."""

    __slots__ = ()
    _object: HandleFactory

    @fast_handle(GCounter)
    def gcounter(self, name: str) -> GCounter:
        """Return the G-Counter `name`."""
        return self._object(GCounter, name)

    @fast_handle(PNCounter)
    def pncounter(self, name: str) -> PNCounter:
        """Return the PN-Counter `name`."""
        return self._object(PNCounter, name)

    @fast_handle(GSet)
    def gset(self, name: str) -> GSet[Any]:
        """Return the G-Set `name`."""
        return self._object(GSet, name)

    @fast_handle(ORSet)
    def orset(self, name: str) -> ORSet[Any]:
        """Return the OR-Set `name`."""
        return self._object(ORSet, name)

    @fast_handle(LWWRegister)
    def lwwregister(self, name: str) -> LWWRegister[Any]:
        """Return the LWW-Register `name`."""
        return self._object(LWWRegister, name)

    @fast_handle(MVRegister)
    def mvregister(self, name: str) -> MVRegister[Any]:
        """Return the MV-Register `name`."""
        return self._object(MVRegister, name)

    @fast_handle(Flag)
    def flag(self, name: str) -> Flag:
        """Return the flag `name`."""
        return self._object(Flag, name)

    @fast_handle(lambda: Map)
    def map(self, name: str) -> Map:
        """Return the map `name`."""
        return self._object(Map, name)

    @fast_handle(RankedRegister)
    def rankedregister(self, name: str) -> RankedRegister[Any]:
        """Return the ranked register `name`."""
        return self._object(RankedRegister, name)

    @fast_handle(MaxRegister)
    def maxregister(self, name: str) -> MaxRegister[Any]:
        """Return the max register `name`."""
        return self._object(MaxRegister, name)

    @fast_handle(MinRegister)
    def minregister(self, name: str) -> MinRegister[Any]:
        """Return the min register `name`."""
        return self._object(MinRegister, name)

    @fast_handle(FWWRegister)
    def fwwregister(self, name: str) -> FWWRegister[Any]:
        """Return the first-write-wins register `name`."""
        return self._object(FWWRegister, name)

    @fast_handle(Ledger)
    def ledger(self, name: str) -> Ledger:
        """Return the ledger `name`."""
        return self._object(Ledger, name)

    @fast_handle(BoundedCounter)
    def boundedcounter(self, name: str) -> BoundedCounter:
        """Return the bounded counter `name`."""
        return self._object(BoundedCounter, name)

    @fast_handle(DecimalCounter)
    def decimalcounter(self, name: str) -> DecimalCounter:
        """Return the decimal counter `name`."""
        return self._object(DecimalCounter, name)

    @fast_handle(SortedSet)
    def sortedset(self, name: str) -> SortedSet:
        """Return the sorted set `name`."""
        return self._object(SortedSet, name)


class Map(Handle, TypedAccessors):
    """A map from field names to objects of any type.

    A field has one type: writing a different type to it raises FieldTypeError. Concurrent writes can still leave two
    types in a field. Both can then be read and written, and `value` lists them by type.
    """

    __slots__ = ()
    CODE = map_type.CODE

    def _object(self, kind: type[H], name: str, /) -> H:
        return kind(self._backend, self._inside(name, kind.CODE))

    def _inside(self, name: str, code: bytes) -> Place:
        backend = self._backend
        try:
            return self._place.inside(name, code, backend.depth_max, backend.key_bytes_max)
        except CrdtsyncError as error:
            raise backend.refused(error) from None

    @FAST.update
    def update(self, record: Any, *, ttl: Duration | None = None) -> None:
        """Merge a mapping, dataclass, msgspec Struct or pydantic model into the map, as one batch.

        Nested mappings become nested maps, and other values become registers. Fields missing from the record are kept,
        and unchanged fields are not written. With `ttl` the map expires after that many seconds; without it, an
        existing deadline is kept.

        Raises InvalidValue, InvalidKey, ValueTooLarge, BatchTooLarge, and FieldTypeError if the record changes a field
        that is neither a register nor a map; nothing is changed then.
        """
        operations = self._checked(record_operations, self._backend, self._place, record)
        self._backend.write_all(operations + self._checked(expiry_operations, self._place, ttl))

    def replace(self, record: Any, *, ttl: Duration | None = None) -> None:
        """Make the map equal to a mapping, dataclass, msgspec Struct or pydantic model, as one batch.

        Fields that the record lacks are removed, at every depth. A counter or a set keeps its type, and changes by the
        difference to its present value. `ttl` is as in `update`. It waits for a running `edit` of the key.

        Raises the errors of `update`, KeyLocked, and InvalidValue if `to` would not return an equal object; nothing is
        changed then.
        """
        turn = self._turn()
        try:
            self._run(replacing(self._backend, turn, self._place, record, ttl))
        finally:
            turn.end(partial(self._run, unlocking(turn, self._place)))

    @contextmanager
    def edit(self, kind: type[R], *, ttl: Duration | None = None) -> Iterator[R]:
        """Read the map as `to` does, for a `with` block, and write what the block has changed as one batch.

        On one node, the edits of a key run one after another. A block that takes over five seconds loses its turn to a
        waiting one, and then raises Conflict. Other writes, and other nodes, do not wait.

        Other fields are not written, so concurrent changes of them survive, as do fields that `kind` does not know. The
        change of a counter becomes an increment, and that of a set additions and removals. Nothing is written if the
        block raises. `ttl` is as in `update`, and also applies if nothing has changed.

        A map that does not exist starts from the defaults of `kind`. Raises KeyError if those are not enough, or if the
        map is deleted or expires during the block. Also raises the errors of `to` and `replace`.
        """
        turn = self._turn()
        try:
            draft = self._run(drafting(self._backend, turn, self._place, kind, ttl))
            yield draft.record
            self._run(draft.saving(ttl))
        finally:
            turn.end(partial(self._run, unlocking(turn, self._place)))

    def _follow_edits(self) -> None:
        """Make the open batch wait for a running `edit` of the key, which would overwrite it."""
        turn = self._turn()
        try:
            self._run(writing(turn, self._place, []))
        finally:
            turn.end(partial(self._run, unlocking(turn, self._place)))

    def _turn(self) -> Turn:
        caller = threading.get_ident()  # gevent replaces this function, perhaps after the import
        return Turn.join(caller, self._backend.batch_writer, self._backend.name, self._place.name)

    def _run(self, steps: Steps[R]) -> R:
        backend, answer = self._backend, cast(Any, None)
        while not isinstance(step := advance(backend.refused, steps, answer), StopIteration):
            try:
                answer = None
                if isinstance(step, Call):
                    answer = getattr(backend, step.method)(*step.arguments)
                elif isinstance(step, float):
                    time.sleep(step)
                else:  # a batch, unlike `write_all`, waits for a bounded counter's rights and for a locked key
                    write_each(cast(Any, backend), step)
            except (CrdtsyncError, KeyError) as error:
                answer = error
        return cast(R, step.value)

    @FAST.set_item
    def __setitem__(self, field: str, value: Any) -> None:
        """Set one field as `update` does, except that a mapping replaces the nested map instead of merging with it."""
        self._backend.write_all(self._checked(list, field_operations(self._backend, self._place, field, value, True)))

    @fast_item
    def __getitem__(self, field: str) -> Any:
        """Return the plain value of a field, whatever its type. Raises KeyError."""
        objects = self._lookup(field)
        if not objects:
            raise KeyError(field)
        return single(objects)

    @fast_field
    def get(self, field: str, default: Any = None) -> Any:
        """Return the plain value of a field, or `default`."""
        return single(self._lookup(field), default)

    def _lookup(self, field: str) -> dict[str, Any]:
        return self._backend.lookup([self._place.slot(self._field(field))])[0]

    def __delitem__(self, field: str) -> None:
        """Remove a field. Raises KeyError if it is absent; in a batch, that fails the entire batch when it ends."""
        self._write(map_type.DELETE_FIELD, self._place, self._field(field))

    def to(self, kind: type[R]) -> R:
        """Return the value as a dataclass, msgspec Struct, pydantic model or TypedDict.

        Raises KeyError if the map does not exist, and InvalidValue if the value does not match `kind`.
        """
        return self._convert(self.value, kind)

    def _convert(self, value: dict[str, Any], kind: type[R]) -> R:
        if not value:
            raise KeyError(" / ".join((self.key, *self.path)))
        record: R = self._checked(load, value, kind, repr(self))
        return record

    def keys(self) -> list[str]:
        """Return `fields()`. `dict(map)` uses this and then reads field by field; `value` is one consistent read."""
        return self.fields()

    def values(self) -> list[Any]:
        """Return `value.values()` as a list."""
        return list(self.value.values())

    def items(self) -> list[tuple[str, Any]]:
        """Return `value.items()` as a list."""
        return list(self.value.items())

    def fields(self) -> list[str]:
        """Return the names of the non-empty fields, in byte order.

        They are read in slices. Fields that are added or removed concurrently may or may not be included; all others
        are included once.
        """
        return self._backend.fields(self._place)

    def remove(self, field: str) -> None:
        """Remove everything that this replica has seen in a field, whatever its type. An absent field is ignored."""
        self._write(map_type.REMOVE, self._place, self._field(field))

    def _field(self, field: str) -> bytes:
        try:
            return check_field(field)
        except CrdtsyncError as error:
            raise self._backend.refused(error) from None

    def clear(self) -> None:
        """Remove everything that this replica has seen in all fields."""
        self._write(map_type.CLEAR, self._place, None)

    def __contains__(self, field: str) -> bool:
        return self._backend.exists(self._place.slot(self._field(field)))

    def __bool__(self) -> bool:
        return self._backend.exists(self._place)

    def __len__(self) -> int:
        return len(self.fields())

    def __iter__(self) -> Iterator[str]:
        return iter(self.fields())

    @property
    @fast_value
    def value(self) -> dict[str, Any]:
        """The map as a plain dict, read consistently. Sets are Python sets and nested maps are dicts.

        The value of a field that holds several types is {type name: value}.
        """
        plain: dict[str, Any] = self._backend.value(self._place)
        return plain
