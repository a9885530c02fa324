"""Finds the time stamps in which two new rows under one chosen key may differ and still be one row.

Two sites never create a row at the same moment, so `created_at` and `updated_at` say nothing about what it stands for.
Any other date, such as `ordered_on`, is a part of its content.

A key with a number in it may be the next one of a series at both sites.  Two sales of one article then differ in
nothing but their time stamps, so those count, unless the row only keeps totals.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

from crdtsync.hub.kit.catalogue import Column
from crdtsync.hub.mapping.sameness import seconds_of
from crdtsync.hub.rules.privacy.joins import key_fields, row_of
from crdtsync.hub.spec import Flow

_EVENT = "(creat(ed?|ion)|insert(ed)?|add(ed)?|updated?|modif(y|ied|ication)|changed?|edit(ed)?|write|touched)"
_TIME = "(at|on|date|time|datetime|timestamp|ts|dt|utc|gmt)"
_STAMP = re.compile(f"({_TIME}|last)*{_EVENT}{_TIME}*")  # matches a name in lower case, without its underscores
_EVENT_ALONE = re.compile(f"(last)?{_EVENT}")  # a number with such a name, as in `change`, need not be a time


def ignorable_stamps(
    foreign_keys: Mapping[str, Mapping[str, str]], flow: Flow, key: str, rows: Sequence[Mapping[str, Any]]
) -> set[str]:
    """Return the fields that only say when a row was created or changed.  `foreign_keys` are by entity."""
    stamps = {name for row in rows for name, value in row.items() if is_stamp(name, value)}
    is_serial = bool(stamps) and _may_be_serial(flow, key, foreign_keys[flow.entity])
    return set() if is_serial and not _keeps_totals(foreign_keys, flow) else stamps


def is_stamp(name: str, value: Any) -> bool:
    """Return whether a field with such a value only says when its row was created or changed."""
    return _names_stamp(name, holds_times=seconds_of(value) is not None)


def is_stamp_column(column: Column) -> bool:
    """Return what `is_stamp` would for the values of a column, as far as its type shows that."""
    return _names_stamp(column.name, holds_times=column.kind in ("date", "datetime"))


def _names_stamp(name: str, *, holds_times: bool) -> bool:
    letters = name.lower().replace("_", "")
    return bool(_STAMP.fullmatch(letters)) and (holds_times or not _EVENT_ALONE.fullmatch(letters))


def _may_be_serial(flow: Flow, key: str, references: Mapping[str, str]) -> bool:
    """Return whether a part of the key has a digit, and is neither a date nor a reference."""
    names = key_fields([flow])
    row = row_of(names, key, {})
    parts = [row.get(name, key) for name in names if name not in references] if names else [key]
    return any(re.search(r"\d", part) and seconds_of(part) is None for part in parts)


def _keeps_totals(foreign_keys: Mapping[str, Mapping[str, str]], flow: Flow) -> bool:
    """Return whether the entity has a counter, and no children as a document would."""
    has_children = any(flow.entity in each.values() for each in foreign_keys.values())
    return not has_children and any(field.merge == "sum" for field in flow.fields.values())
