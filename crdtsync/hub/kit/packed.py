"""Events and writes that are not decoded unless somebody reads their fields.

The compiled routines make these, and other compiled routines take them as they are.  That spares a dict and an object
for each value, which cost more than all the work on them.  Other code need not know: on its first use, such an object
decodes itself and becomes an ordinary `Event` or `Write`.  Until then its slot `data` holds the packed form.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import fields
from operator import attrgetter
from typing import Any, ClassVar, SupportsIndex

from crdtsync.hub._native import NewRows, is_unread
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.messages import Event, Write

WRITE_FIELDS = ("key_data", "data", "changed", "known", "id", "correlation")  # those that a packed write lacks

_packed_data_of = vars(Event)["data"].__get__
_stored_record_of = vars(Write)["data"].__get__


def _decoding(name: str) -> property:
    """A field that decodes its object before it is read or set."""
    return property(
        lambda self: getattr(self.decoded(), name), lambda self, value: setattr(self.decoded(), name, value)
    )


class _Packed:
    """It is decoded before it is compared, printed or copied."""

    __slots__ = ()

    def __new__(cls, *arguments: Any, **keywords: Any) -> Any:
        """Calling the class, as `dataclasses.replace` does, gives an ordinary object."""
        return cls.__bases__[-1](*arguments, **keywords)

    def decoded(self) -> object:
        """Turn it into an ordinary object, and return that."""
        raise NotImplementedError

    def __eq__(self, other: object) -> bool:
        return self.decoded() == other

    def __repr__(self) -> str:
        return repr(self.decoded())

    def __reduce_ex__(self, protocol: SupportsIndex) -> Any:
        return self.decoded().__reduce_ex__(protocol)


class PackedEvent(_Packed, Event):
    """It holds the bytes that `codec.pack` makes of its data, or a `TextRow` of native/hub_postgres.pxi."""

    __slots__ = ()
    compiled_codec: ClassVar[Any] = codec.COMPILED

    def decoded(self) -> Event:
        packed = _packed_data_of(self)
        data = codec.unpack(packed) if isinstance(packed, bytes) else packed.parsed()
        event: Event = self
        event.__class__ = Event
        event.data = data
        return event


class PackedWrite(_Packed, Write):
    """It holds a `StoredRecord` of native/hub_items.pxi, which has the record's row."""

    __slots__ = ()

    def decoded(self) -> Write:
        _stored_record_of(self).unpack_into(self)
        return self


for _kind, _names in ((PackedEvent, ("data",)), (PackedWrite, WRITE_FIELDS)):
    for _name in _names:
        setattr(_kind, _name, _decoding(_name))


def first_of_new_rows(writes: Sequence[Write]) -> Write | None:
    """The first write of a `NewRows` of native/hub_new_rows.pxi, or None.  The others are like it."""
    if isinstance(writes, NewRows) and is_unread(writes):
        return writes.first
    return None


Sequence.register(NewRows)

_fields_after_data = attrgetter(*[each.name for each in fields(Event) if each.name != "old"][2:])


def event_row(event: Event) -> tuple[Any, ...]:
    """Its fields in their order, for `codec.pack`.  Packed data stays packed."""
    data = _packed_data_of(event)
    row = (event.resource, data if type(data) is bytes else event.data, *_fields_after_data(event))
    return row if event.old is None else (*row, event.old)


def event_from_row(row: list[Any]) -> Event:
    event = Event(*row)
    if type(row[1]) is bytes:
        event.__class__ = PackedEvent
    return event
