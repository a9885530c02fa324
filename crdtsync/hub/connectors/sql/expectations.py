"""Works out what `Write.expected` and `Write.increments` mean for a row that has been read and locked.

An expected value is one that the hub has read from the column, and has converted to its field's type.  So the row's
value is converted in the same way before the two are compared.  Texts have to be equal to the letter.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from decimal import Decimal
from functools import cached_property
from typing import Any

from crdtsync.hub.connector import Result, Write
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.sql.refusals import OK, Results
from crdtsync.hub.kit.equality import equal
from crdtsync.hub.kit.json_null import parsed
from crdtsync.hub.kit.stand_ins import non_finite
from crdtsync.hub.mapping.sameness import same
from crdtsync.hub.mapping.values import TYPES, converter
from crdtsync.hub.spec import Flow
from crdtsync.hub.store.links.edit import EXACT

EDITED = "The row has an edit that the hub has yet to read."


class NoNumber(ValueError):
    """A counter's column has a value to which nothing can be added."""


def guarded_columns(write: Write) -> list[str]:
    """Return the columns that the write sets only if they have their expected values."""
    counters = write.increments or ()
    return [name for name in write.expected or () if name in write.changed and name not in counters]


class Expectations:
    def __init__(self, flow: Flow, fits: Callable[[str, Any], bool] = lambda _column, _value: True) -> None:
        """`fits` says whether a column can hold a value.  One that it cannot hold says nothing about an edit."""
        self._flow, self._fits = flow, fits

    @cached_property
    def _converters(self) -> dict[str, Callable[[Any], Any]]:
        """This has the conversion of each column whose field is declared."""
        flow = self._flow
        return {
            column: converter(field)
            for name, field in flow.fields.items()
            for column in (sql.columns_in([flow.map.get(name, "")]) if flow.map else [flow.column_for(name)])
        }

    def edited_columns(self, write: Write, row: Mapping[str, Any]) -> list[str]:
        """Return the guarded columns in which the row has neither the expected value nor the new one."""
        expected = write.expected or {}
        return [
            name
            for name in guarded_columns(write)
            if not (self._has(row, name, expected[name]) or self._has(row, name, write.changed[name]))
            and self._fits(name, expected[name])
        ]

    def _has(self, row: Mapping[str, Any], name: str, value: Any) -> bool:
        found = row[name]
        if equal(found, value):
            return True
        if name in self._converters:
            with suppress(ValueError):
                found = self._converters[name](found)
        found, value = parsed(found), parsed(value)
        if type(found) is type(value) and not non_finite(value):
            return equal(found, value)
        return same(found, value)


def sum_of(column: str, found: Any, amount: Any) -> Decimal:
    """Add an amount to a column's value.  A float counts as the decimal that it prints as.  Raises NoNumber."""
    if found is None or (isinstance(found, str) and not found.strip()):
        found = 0
    try:
        return EXACT.add(TYPES["decimal"](int(found) if type(found) is bool else found), TYPES["decimal"](amount))
    except ValueError:
        raise NoNumber(f"the counter {column!r} holds no number. Give it one") from None


def as_stale(result: Result, left_alone: Sequence[str]) -> Result:
    """Return the result of a write that was applied but for these columns."""
    return replace(result, status="stale", reason=EDITED, left_alone=left_alone) if left_alone else result


def with_stale(results: Results, left_alone: Mapping[int, Sequence[str]]) -> Results:
    """Apply `as_stale` to the results of a batch."""
    stale = {index: as_stale(results.get(index, OK), names) for index, names in left_alone.items() if names}
    return results | stale if stale else results
