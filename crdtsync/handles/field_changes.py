"""Turns the new value of a counter, a set or another CRDT in a record's field into that type's own operations."""

from __future__ import annotations

from collections.abc import Callable
from decimal import Decimal
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from crdtsync.datatypes import bounded, decimalcounter, flag, gcounter, gset, mvregister, orset, pncounter, ranked
from crdtsync.datatypes.registry import TYPES
from crdtsync.errors import CrdtsyncError, FieldTypeError
from crdtsync.handles.conversion import SETS, shown
from crdtsync.handles.merging import ABSENT
from crdtsync.rows import values
from crdtsync.rows.amounts import check_step
from crdtsync.rows.keys import Place
from crdtsync.rows.txn import Verb

if TYPE_CHECKING:
    from crdtsync.handles.base import Backend

Steps = list[tuple[Verb, Any]]  # operations without their place


class Change(NamedTuple):
    """The change of one field. `old` is the type's empty value if the field was absent."""

    backend: Backend
    old: Any
    new: Any

    def encode(self, value: Any) -> bytes:
        return values.encode(value, self.backend.depth_max, self.backend.value_bytes_max)

    def elements(self, collection: Any) -> set[bytes]:
        limits = self.backend.depth_max, self.backend.value_bytes_max
        return {values.encode_element(each, *limits) for each in collection}


def steps_to(backend: Backend, place: Place, old: Any, new: Any) -> Steps:
    """Return the operations that take the CRDT at `place` from `old`, which may be ABSENT, to `new`.

    Raises FieldTypeError if the type has no such operations, and InvalidValue or ValueTooLarge.
    """
    info, where = TYPES[place.code], f"{place.name!r}{shown(place.fields)}"
    change = Change(backend, info.plain([], 0) if old is ABSENT else old, new)
    try:
        steps = _BY_CODE.get(place.code, _unchanged)(change)
    except CrdtsyncError as error:
        raise type(error)(f"{where}: {error.message}", hint=error.hint) from None
    if steps is None:
        raise FieldTypeError(
            f"The field {where} is a {info.name}, which cannot be changed to this {type(new).__name__}.",
            hint=f"Change it through its handle, map.{info.name}(field), or remove the field first.",
        )
    return steps


def vanishes(code: bytes, new: Any, exists: bool) -> bool:
    """Return whether a CRDT that has been given the value `new` has no rows, so that its field is absent."""
    return not new and (code in (orset.CODE, flag.CODE, mvregister.CODE) or not exists)


def _counter(up: Verb, down: Callable[[int], Steps | None]) -> Callable[[Change], Steps | None]:
    def steps(change: Change) -> Steps | None:
        if not all(type(each) in (int, float, Decimal) and each % 1 == 0 for each in (change.old, change.new)):
            return None
        step = check_step(int(change.new) - int(change.old))
        return down(step) if step < 0 else [(up, step)] if step else []

    return steps


def _decimal_counter(change: Change) -> Steps | None:
    step = decimalcounter.EXACT.subtract(decimalcounter.amount_of(change.new), decimalcounter.amount_of(change.old))
    return [(decimalcounter.ADD, change.encode(step))] if step else []


def _set(add: Verb, discard: Verb | None) -> Callable[[Change], Steps | None]:
    def steps(change: Change) -> Steps | None:
        if not all(isinstance(each, (*SETS, list, tuple)) for each in (change.old, change.new)):
            return None
        old, new = change.elements(change.old), change.elements(change.new)
        added: Steps = [(add, element) for element in sorted(new - old)]
        if discard is None:
            return None if old - new else added
        return added + [(discard, element) for element in sorted(old - new)]

    return steps


def _flag(change: Change) -> Steps | None:
    if type(change.new) is not bool:
        return None
    return [] if change.new == change.old else [(flag.ENABLE if change.new else flag.DISABLE, None)]


def _values(change: Change) -> Steps | None:
    """Change an MV-Register, whose value is a list. A writer can leave only one value in it, or none."""
    if not isinstance(change.new, list | tuple) or len(change.new) > 1:
        return _unchanged(change)
    return [(mvregister.RESOLVE, change.encode(change.new[0]))] if change.new else [(mvregister.CLEAR, None)]


def _extreme(form: ranked.Ranked, best: Callable[..., Any]) -> Callable[[Change], Steps | None]:
    def steps(change: Change) -> Steps | None:
        if change.new == change.old:
            return []
        wins = change.old is None or best(change.old, change.new, key=ranked.order_of) is change.new
        return [(form.set, change.encode(change.new))] if wins else None

    return steps


def _unchanged(change: Change) -> Steps | None:
    """Accept only the present value, for a type whose writes need more than a value, such as a rank or an id."""
    return [] if msgspec.to_builtins(change.old) == msgspec.to_builtins(change.new) else None


_BY_CODE: dict[bytes, Callable[[Change], Steps | None]] = {
    gcounter.CODE: _counter(gcounter.INCREMENT, lambda step: None),
    pncounter.CODE: _counter(pncounter.ADD, lambda step: [(pncounter.ADD, step)]),
    bounded.CODE: _counter(bounded.INCREMENT, lambda step: [(bounded.DECREMENT, -step)]),
    decimalcounter.CODE: _decimal_counter,
    gset.CODE: _set(gset.ADD, None),
    orset.CODE: _set(orset.ADD, orset.DISCARD),
    flag.CODE: _flag,
    mvregister.CODE: _values,
    ranked.MAX.type.code: _extreme(ranked.MAX, max),
    ranked.MIN.type.code: _extreme(ranked.MIN, min),
}
