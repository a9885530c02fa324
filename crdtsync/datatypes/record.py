"""Records: a mapping written to a map, field by field.

A nested mapping becomes a nested map, and any other value a last-write-wins register. A field that already holds the
value makes no event. A register and a map replace each other, as in a dict. A field of any other type (a counter, a
set, ...) is never overwritten by accident: it accepts the value that it has, and raises FieldTypeError for another.

A map without fields does not exist, so an empty mapping is stored as a register that holds `{}`. That placeholder
gives way to a map in the same field: a write inside the field removes it, and beside a concurrent map it is not shown.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from crdtsync.datatypes import lwwregister
from crdtsync.datatypes.map import NAME as MAP_NAME
from crdtsync.datatypes.typeinfo import TypeInfo
from crdtsync.errors import FieldTypeError, InvalidValue, NotPlain
from crdtsync.kernels import fields_retain, has_only_registers, row_latest
from crdtsync.rows import values
from crdtsync.rows.keys import MAP, Place, after_object
from crdtsync.rows.txn import ARGUMENTS, VALUE, Txn, Verb, first_live, remove_below, rows_below

EMPTY = values.encode({})


class Records:
    """The operations on records. They inspect fields of every type, so they receive the registry's types."""

    def __init__(self, types: Mapping[bytes, TypeInfo]) -> None:
        self._types = types
        # They check the types of fields themselves, hence writes=False.
        self.assign = Verb("lwwregister.assign", self._assign, VALUE, writes=False)
        self.ensure = Verb("map.ensure", self._ensure, writes=False)
        self.retain = Verb("map.retain", _retain, ARGUMENTS, writes=False, bulk=True)
        self.require_plain = Verb("map.require_plain", _require_plain, writes=False, bulk=True)
        self.map_verbs = self.ensure, self.retain, self.require_plain

    def _assign(self, txn: Txn, place: Place, payload: bytes) -> None:
        """Store a value in a field as a register, and turn the enclosing fields into maps."""
        for level in place.levels[:0:-1]:
            self._make_room(txn, level, MAP, None)
        if place.levels and not self._make_room(txn, place.levels[0], lwwregister.CODE, payload):
            return
        image = txn.get(place.prefix)
        if image is None or row_latest(image)[3] != payload:
            lwwregister.write(txn, place, payload)

    def _ensure(self, txn: Txn, place: Place, nothing: None) -> None:
        """Merge an empty mapping into a field: a map stays as it is, anything else is assigned `{}`."""
        if place.levels and first_live(txn, place.prefix) is None:
            level = place.levels[0]
            register = Place(place.name, place.fields, lwwregister.CODE, level + lwwregister.CODE, place.levels)
            self._assign(txn, register, EMPTY)

    def _make_room(self, txn: Txn, level: bytes, code: bytes, payload: bytes | None) -> bool:
        """Remove from a field the objects that type `code` replaces.

        Returns False if an object of another type in the field already has the value `payload`.
        """
        codes = list(_codes_in(txn, level))
        for other in codes:
            if other == code:
                continue
            if other in (MAP, lwwregister.CODE):
                remove_below(txn, level + other)
            elif code not in codes:
                info, prefix = self._types[other], level + other
                held = info.plain(list(rows_below(txn, prefix)), len(prefix))
                if payload is not None and held == values.load(payload):
                    return False
                name = level[:-1].decode().replace("\0m", " / ")
                raise FieldTypeError(
                    f"The field {name!r} holds a {info.name}, which a plain value cannot overwrite.",
                    hint=f"Change it through its handle, map.{info.name}(field), or remove the field first.",
                )
        return True


def is_placeholder(image: bytes | None) -> bool:
    """Return whether a register's row holds `{}`."""
    return image is not None and row_latest(image)[3] == EMPTY


def _codes_in(txn: Txn, level: bytes) -> Iterator[bytes]:
    """Yield the type bytes of the live objects in a field."""
    after = b""
    while (rowkey := first_live(txn, level, after)) is not None:
        code = rowkey[len(level) : len(level) + 1]
        yield code
        after = after_object(level + code)


def _retain(txn: Txn, place: Place, arguments: list[bytes]) -> None:
    """Remove every field of a map except those named."""
    names = list(map(values.load, arguments))
    if not {str}.issuperset(map(type, names)):
        raise InvalidValue("The arguments of map.retain are field names.", hint="")
    fields_retain(txn, place, list(map(str.encode, names)))


def _require_plain(txn: Txn, place: Place, nothing: None) -> None:
    """Raise NotPlain unless a map holds only registers and maps, at every depth."""
    if not has_only_registers(txn, place.prefix):
        raise NotPlain(f"The map {place.name!r} holds more than registers and maps.")


def single(objects: dict[str, Any], default: Any = None) -> Any:
    """Reduce {type name: value} to the value of a key or field. Returns the dict itself if it has several types."""
    if MAP_NAME in objects and objects.get(lwwregister.NAME) == {}:
        objects = {name: value for name, value in objects.items() if name != lwwregister.NAME}
    return objects if len(objects) > 1 else next(iter(objects.values()), default)
