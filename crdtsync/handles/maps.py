"""Handle of the map, and the one list of handles by name that buckets and maps offer."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Protocol, TypeVar

from crdtsync.datatypes import map as map_type
from crdtsync.datatypes.record import single
from crdtsync.errors import CrdtsyncError
from crdtsync.handles.base import Handle, R, expiry_operations
from crdtsync.handles.bounded import BoundedCounter
from crdtsync.handles.counters import GCounter, PNCounter
from crdtsync.handles.ledger import Ledger
from crdtsync.handles.ranked import FWWRegister, MaxRegister, MinRegister, RankedRegister
from crdtsync.handles.records import FAST, field_operations, record_operations
from crdtsync.handles.registers import Flag, LWWRegister, MVRegister
from crdtsync.handles.sets import GSet, ORSet
from crdtsync.kernels import fast_field, fast_handle, fast_item, fast_value
from crdtsync.rows.keys import Place, check_field
from crdtsync.rows.structs import convert
from crdtsync.rows.times import Duration

H = TypeVar("H", bound=Handle)


class Making(Protocol):
    """Makes the handle `kind` of the object `name`."""

    def __call__(self, kind: type[H], name: str, /) -> H: ...


class Objects:
    """Handles by name.  A bucket's names are keys, a map's names are fields; both raise InvalidKey for a bad one."""

    __slots__ = ()
    _object: Making

    @fast_handle(GCounter)
    def gcounter(self, name: str) -> GCounter:
        """The G-Counter `name`."""
        return self._object(GCounter, name)

    @fast_handle(PNCounter)
    def pncounter(self, name: str) -> PNCounter:
        """The PN-Counter `name`."""
        return self._object(PNCounter, name)

    @fast_handle(GSet)
    def gset(self, name: str) -> GSet[Any]:
        """The G-Set `name`."""
        return self._object(GSet, name)

    @fast_handle(ORSet)
    def orset(self, name: str) -> ORSet[Any]:
        """The OR-Set `name`."""
        return self._object(ORSet, name)

    @fast_handle(LWWRegister)
    def lwwregister(self, name: str) -> LWWRegister[Any]:
        """The LWW-Register `name`."""
        return self._object(LWWRegister, name)

    @fast_handle(MVRegister)
    def mvregister(self, name: str) -> MVRegister[Any]:
        """The MV-Register `name`."""
        return self._object(MVRegister, name)

    @fast_handle(Flag)
    def flag(self, name: str) -> Flag:
        """The flag `name`."""
        return self._object(Flag, name)

    @fast_handle(lambda: Map)
    def map(self, name: str) -> Map:
        """The map `name`."""
        return self._object(Map, name)

    @fast_handle(RankedRegister)
    def rankedregister(self, name: str) -> RankedRegister[Any]:
        """The ranked register `name`."""
        return self._object(RankedRegister, name)

    @fast_handle(MaxRegister)
    def maxregister(self, name: str) -> MaxRegister[Any]:
        """The max register `name`."""
        return self._object(MaxRegister, name)

    @fast_handle(MinRegister)
    def minregister(self, name: str) -> MinRegister[Any]:
        """The min register `name`."""
        return self._object(MinRegister, name)

    @fast_handle(FWWRegister)
    def fwwregister(self, name: str) -> FWWRegister[Any]:
        """The first-write-wins register `name`."""
        return self._object(FWWRegister, name)

    @fast_handle(Ledger)
    def ledger(self, name: str) -> Ledger:
        """The ledger `name`."""
        return self._object(Ledger, name)

    def boundedcounter(self, name: str) -> BoundedCounter:
        """The bounded counter `name`."""
        return self._object(BoundedCounter, name)


class Map(Handle, Objects):
    """Objects of any type under field names.

    A field has one type: writing another while one is visible raises FieldTypeError.  After concurrent writes two types
    can meet on a field; then both may be read and written, and `value` shows them by type.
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

        Nested mappings become nested maps, other values registers.  Fields that the record lacks stay, and a field
        whose value is unchanged makes no event.  With `ttl` the map expires after so many seconds; without, a deadline
        that it has stays.  Raises InvalidValue, InvalidKey, ValueTooLarge, BatchTooLarge, and FieldTypeError for
        another value in a field that is neither a register nor a map; then nothing is changed.
        """
        operations = self._checked(record_operations, self._backend, self._place, record)
        self._backend.write_all(operations + self._checked(expiry_operations, self._place, ttl))

    @FAST.set_item
    def __setitem__(self, field: str, value: Any) -> None:
        """As `update` of one field, but a mapping replaces the nested map instead of being merged into it."""
        self._backend.write_all(self._checked(list, field_operations(self._backend, self._place, field, value, True)))

    @fast_item
    def __getitem__(self, field: str) -> Any:
        """The plain value of a field, whatever its type.  Raises KeyError."""
        objects = self._lookup(field)
        if not objects:
            raise KeyError(field)
        return single(objects)

    @fast_field
    def get(self, field: str, default: Any = None) -> Any:
        """The plain value of a field, or `default`."""
        return single(self._lookup(field), default)

    def _lookup(self, field: str) -> dict[str, Any]:
        return self._backend.lookup([self._place.slot(self._field(field))])[0]

    def __delitem__(self, field: str) -> None:
        """As `remove`, but an absent field raises KeyError (inside a batch: at its end, and nothing is done)."""
        self._write(map_type.DELETE_FIELD, self._place, self._field(field))

    def to(self, kind: type[R]) -> R:
        """The value as a dataclass, msgspec Struct, pydantic model or TypedDict.

        Raises KeyError if the map is absent, InvalidValue if it does not fit.
        """
        return self._convert(self.value, kind)

    def _convert(self, value: dict[str, Any], kind: type[R]) -> R:
        if not value:
            raise KeyError(" / ".join((self.key, *self.path)))
        record: R = self._checked(convert, value, kind, repr(self))
        return record

    def keys(self) -> list[str]:
        """As `fields`.  `dict(map)` uses it and then reads field by field; `value` is one read, of one state."""
        return self.fields()

    def values(self) -> list[Any]:
        """The values of `value`."""
        return list(self.value.values())

    def items(self) -> list[tuple[str, Any]]:
        """The items of `value`."""
        return list(self.value.items())

    def fields(self) -> list[str]:
        """Names of the fields that hold something, in byte order.

        They are read slice by slice: what others add or remove meanwhile may or may not be told, everything else is
        told once.
        """
        return self._backend.fields(self._place)

    def remove(self, field: str) -> None:
        """Remove everything in a field that is known here, whatever its type; nothing happens when it is absent."""
        self._write(map_type.REMOVE, self._place, self._field(field))

    def _field(self, field: str) -> bytes:
        try:
            return check_field(field)
        except CrdtsyncError as error:
            raise self._backend.refused(error) from None

    def clear(self) -> None:
        """Remove everything in all fields that is known here."""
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
        """A plain dict of one state: {field: value}; sets are Python sets, nested maps are dicts.

        A field on which several types live is {type name: value}.
        """
        plain: dict[str, Any] = self._backend.value(self._place)
        return plain
