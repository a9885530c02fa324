"""Compares a field's values.  Python takes `[True]` for `[1]`, but they are different documents.

A boolean that is a field's whole value still equals its number, since some databases have no other form for it.
`json_null.JsonText` keeps those apart in a JSON column.
"""

from __future__ import annotations

from typing import Any

from crdtsync.hub.kit.json_null import CONTAINERS


def equal(one: Any, other: Any) -> bool:
    """Return whether two values are equal, and have their nested booleans in the same places."""
    if one != other:
        return False
    return one is other or type(one) not in CONTAINERS or _have_same_booleans(one, other)


def equal_fields(one: dict[str, Any], other: dict[str, Any]) -> bool:
    """Return whether two records have the same fields, with `equal` values."""
    if one != other:
        return False
    return CONTAINERS.isdisjoint(map(type, one.values())) or all(equal(one[name], other[name]) for name in one)


def _have_same_booleans(one: Any, other: Any) -> bool:
    """The two lists or dicts are equal in Python."""
    for place, ours in one.items() if type(one) is dict else enumerate(one):
        if ours is (theirs := other[place]):
            continue
        if type(ours) is bool or type(theirs) is bool:
            return False
        if type(ours) in CONTAINERS and not _have_same_booleans(ours, theirs):
            return False
    return True
