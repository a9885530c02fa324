"""Decides which values of a record are stored in pieces.

A record that fits into `RECORD_BYTES_MAX` keeps all its values.  Of a larger one, references replace the largest
until the rest fits.  The form of a value thus depends on its neighbours, and a change of form would look like an edit.
So a value that the record holds already keeps its form.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from crdtsync.hub.kit import codec
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.spec import Entity, Field
from crdtsync.hub.store import state
from crdtsync.hub.store.pieces import MARK, Pieces, Reference
from crdtsync.hub.store.pii import is_sealed
from crdtsync.hub.store.state import State

RECORD_BYTES_MAX = 128 << 10  # without its large values: the sync state holds several copies of a record in one row
WHOLE_BYTES_MAX = 8 << 20  # with them
GATHERED_BYTES_MAX = 3 * RECORD_BYTES_MAX  # of a record whose fields come in separate events, without its large values
VALUE_BYTES_MIN = 200  # a reference would save little on a smaller value

Values = Mapping[str, Any]


class LargeRecord(dict[str, Any]):
    """The values of a record that needs or has references.  The compiled shortcuts take only plain dicts."""


def _is_opaque(field: Field) -> bool:
    """Whether merging only compares a field's values for equality."""
    return field.merge in ("lww", "fww", "rank", "manual") and field.review_above is None


def _size(value: Any) -> int:
    return len(codec.pack(value))


def may_need_references(clear: Values, held: Sequence[Values]) -> bool:
    """A quick test that spares ordinary records the rest."""
    size = _size(clear)
    if size < VALUE_BYTES_MIN:
        return False
    packed = codec.pack(held)
    return size > min(RECORD_BYTES_MAX, GATHERED_BYTES_MAX - len(packed)) or MARK in packed


class LargeValues:
    def __init__(self, entity: Entity, store: State) -> None:
        self._entity, self._rows, self.pieces = entity.name, store.rows, Pieces(store.rows, store.writer)
        self._computed = {name for name, field in entity.fields.items() if not _is_opaque(field)}

    def check(self, values: Values, size: int) -> None:
        """Raises Invalid unless a record of more than RECORD_BYTES_MAX can be stored."""
        if size > WHOLE_BYTES_MAX:
            largest = max(values, key=lambda name: _size(values[name]))
            raise Invalid(
                f"The record takes {size:,} bytes; the limit is {WHOLE_BYTES_MAX:,}. Shorten `{largest}`, its largest "
                "field, or leave it out of the flow's `map`."
            )
        if (rest := size - sum(self._movable(values).values())) > RECORD_BYTES_MAX:
            raise Invalid(
                f"The record's short fields, and those whose policy computes with the values, take {rest:,} bytes; "
                f"the limit is {RECORD_BYTES_MAX:,}. Map fewer fields, or merge the large ones by lww, fww, rank or "
                "manual, without review_above."
            )

    def _movable(self, values: Values) -> dict[str, int]:
        """The sizes of the values that a reference can replace."""
        sizes = {name: _size(value) for name, value in values.items() if name not in self._computed}
        return {name: size for name, size in sizes.items() if size >= VALUE_BYTES_MIN}

    def references(self, clear: Values, sealed: Values, held: Sequence[Values]) -> dict[str, str]:
        """By field, the references that replace some of the `sealed` values.  `held` is as in `Fields.seal`."""
        absent = {name: value for each in held for name, value in each.items() if name not in clear}
        excess = _size(clear) - min(RECORD_BYTES_MAX, GATHERED_BYTES_MAX - _size(absent))
        sizes, chosen, new = self._movable(clear), {}, {}
        for name in sizes:
            value = sealed[name]
            text = Reference.to(codec.pack(value)).text(encrypted=is_sealed(value))
            form = next((each[name] for each in held if each.get(name) in (value, text)), None)
            if form is None:
                new[name] = text
            elif form == text:
                chosen[name] = text
                excess -= sizes[name]
        for name in sorted(new, key=lambda name: (-sizes[name], name)):
            if excess > 0:
                chosen[name] = new[name]
                excess -= sizes[name]
        return chosen

    def store(self, key: str, text: str, value: Any, *, is_held: bool) -> None:
        """`is_held`: the record has this reference already."""
        reference = Reference.parse(text)
        assert reference is not None
        if self._rows.get(state.LARGE + self._entity) is None:
            self._rows.put(state.LARGE + self._entity, True)
        if not (is_held and self.pieces.has(reference)):
            self.pieces.write(reference, codec.pack(value), f"{self._entity}:{key}")
