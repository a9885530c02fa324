"""Carries the changes between two versions of a record over to a third, as a three-way merge."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from crdtsync.handles.conversion import SCALARS, Fields, is_object
from crdtsync.handles.declarations import aliases
from crdtsync.kernels import fields_unlike

ABSENT: Any = object()  # the value of a field that does not exist


def same(one: Any, other: Any) -> bool:
    """Return whether two storable values are stored alike, so that 1 and True differ, and come from the same class."""
    if type(one) in SCALARS:
        return type(one) is type(other) and bool(one == other)
    if isinstance(one, dict) and isinstance(other, dict):
        for name in fields_unlike(one, other):
            if name not in one or not same(one[name], other[name]):
                return False
        return len(one) == len(other) and not _changes_class(one, other)
    if type(one) is not type(other):
        return False
    if isinstance(one, list | tuple):
        return len(one) == len(other) and all(map(same, one, other))
    return bool(one == other) and (isinstance(one, set | frozenset) or str(one) == str(other))


def merged(stored: Any, before: Any, after: Any, *, whole: bool) -> Any:
    """Return `stored` with the changes that lead from `before` to `after`. The first two may be ABSENT.

    Whatever only `stored` has is kept, and whatever only it lacks stays out. With `whole`, a changed object that
    `stored` lacks is taken with all its fields.
    """
    if same(before, after):
        return stored
    if isinstance(after, dict) and not _changes_class(before, after):
        if isinstance(stored, dict) and (before is ABSENT or isinstance(before, dict)):
            return _merged_fields(stored, {} if before is ABSENT else before, after, whole)
        if isinstance(before, dict) and not (whole and is_from_object(after)):
            return _merged_fields({}, before, after, whole)
    if all(isinstance(each, list | tuple) for each in (stored, before, after)) and len(stored) == len(before):
        return type(after)(_merged_items(stored, before, after))
    return after


def is_from_object(value: Any) -> bool:
    """Return whether a value holds the fields of an object, which belong together unlike the entries of a dict."""
    return is_object(_source(value))


def _source(value: Any) -> Any:
    return value.source if isinstance(value, Fields) else None


def _changes_class(before: Any, after: Any) -> bool:
    if not (isinstance(before, Fields) and isinstance(after, Fields)):
        return False
    return type(before.source) is not type(after.source) and is_object(before.source) and is_object(after.source)


def _merged_fields(stored: dict[str, Any], before: dict[str, Any], after: dict[str, Any], whole: bool) -> Fields:
    result = Fields(stored)
    result.source = _source(after)
    renamed = {
        name: next((alias for alias in others if alias in stored), name)
        for name, others in aliases(result.source.__class__).items()
    }
    for name in (*fields_unlike(before, after), *(before.keys() - after.keys())):
        at = renamed.get(name, name)
        value = merged(stored.get(at, ABSENT), before.get(name, ABSENT), after.get(name, ABSENT), whole=whole)
        if value is ABSENT:
            result.pop(at, None)
        else:
            result[at] = value
    if declared := declared_in(after):
        result.declared = {renamed.get(name, name): code for name, code in declared.items()}
    return result


def declared_in(fields: dict[str, Any]) -> Mapping[str, bytes]:
    """Return the type bytes of those fields that their class declares as CRDTs."""
    return fields.declared if isinstance(fields, Fields) else {}


def _merged_items(stored: Any, before: Any, after: Any) -> list[Any]:
    """Merge the items of a list. An object is recognised by its identity, wherever it has moved."""
    known = {id(old.source): (kept, old) for kept, old in zip(stored, before, strict=True) if _source(old) is not None}
    return [merged(*known.get(id(_source(item)), (ABSENT, ABSENT)), item, whole=True) for item in after]
