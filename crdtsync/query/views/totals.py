"""Divides aggregates without `group by` into stages, so that a change does not read all rows again.

The rows are put into buckets by a hash of their key. One stage aggregates each bucket, the next combines those results
in fewer buckets, and the last combines these. Nothing is ever subtracted, so `min` and `max` work like `sum`, and the
rounding of floats does not depend on earlier changes.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from xxhash import xxh3_64_intdigest

from crdtsync.query.functions import SUMS
from crdtsync.query.syntax import Call, Column, Core, Expression, Operation, Output, Subquery
from crdtsync.query.tokens import error_at
from crdtsync.query.views.trees import (
    as_term,
    both,
    cell,
    has_collation,
    is_group_aggregate,
    numbered,
    only_value,
    outer_columns,
    rewritten,
    source_of,
    written,
)

# The columns that a view adds to a table, and the number of buckets of each. Five million rows make 76 for a bucket.
BUCKETS = {"(fine bucket)": 1 << 16, "(coarse bucket)": 1 << 8}
COMBINED_BY = {"count": "sum", "sum": "sum", "total": "total", "min": "min", "max": "max"}


def bucket_of(key: str, column: str) -> int:
    """Return what one of the columns in BUCKETS holds for a row."""
    return xxh3_64_intdigest(key.encode(errors="backslashreplace")) % BUCKETS[column]


class Total:
    """`add` makes a stage of a `select`, and returns the name of its table."""

    def __init__(self, text: str, core: Core, add: Callable[[Core], str]) -> None:
        self._text, self._core, self._add = text, core, add
        self._partials: list[Call] = []  # what is computed for each bucket
        self._alias = "(buckets)"  # of their last table

    def last_select(self) -> Core:
        """Add the earlier stages, and return what the last one selects. Raises QueryError."""
        core, at = self._core, self._core.at
        outputs, having = rewritten([core.outputs, core.having], self._combined)
        for column in outer_columns([outputs, having]):
            if column.table != self._alias:
                hint = "Aggregate it or group by it. For the row with a maximum, write: where x = (select max(x) ...)"
                raise error_at(self._text, column.at, "This column is beside a total, but in no aggregate", hint)
        if not (partials := self._partials):
            return Core(at, outputs=outputs, where=having)
        outputs.append(Output(Call(at, "count", []), "unread", True))  # SQLite takes no `having` without an aggregate
        level = replace(core, outputs=numbered(partials), having=None)
        for bucket in BUCKETS:
            table = self._add(replace(level, group=[Column(at, level.sources[0].alias, bucket, True)]))
            combined = (_combining(call, table, number) for number, call in enumerate(partials))
            level = Core(at, outputs=numbered(combined), sources=[source_of(table, at)])
        return Core(at, outputs=outputs, sources=[replace(level.sources[0], alias=self._alias)], having=having)

    def _combined(self, node: Any) -> Any:
        if isinstance(node, Subquery):
            return node  # its aggregates are its own
        if not is_group_aggregate(node):
            return None
        if node.name not in {*COMBINED_BY, *SUMS}:
            problem = f"{node.name}() of all rows would be made again at every change"
            raise error_at(self._text, node.at, problem, "Add `group by`, or make a record of each row.")
        if any(map(has_collation, node.arguments)):
            raise error_at(self._text, node.at, "A total with `collate` is not kept current", "Use lower().")
        if node.distinct and node.name not in ("min", "max") and len(node.arguments) == 1:
            return self._of_distinct_values(node)
        if node.name == "avg":
            total, count = (self._partial(replace(node, name=name)) for name in ("total", "count"))
            return Operation(node.at, "/", [total, count])
        if node.name == "count":
            return Call(node.at, "coalesce", [self._partial(node), written("0", node.at)])
        return self._partial(node)

    def _partial(self, call: Call) -> Expression:
        self._partials.append(call)
        return _combining(call, self._alias, len(self._partials) - 1)

    def _of_distinct_values(self, call: Call) -> Expression:
        """A value can be in several buckets, so this is the total of a stage that has each value once."""
        core, at = self._core, call.at
        where = core.where if call.filter is None else both(core.where, call.filter)
        each_once = replace(core, outputs=numbered(call.arguments), where=where, having=None)
        values = self._add(replace(each_once, group=[as_term(call.arguments[0])]))
        total = Call(at, call.name, [cell(values, 0, at)])
        return only_value(self._add(Core(at, outputs=numbered([total]), sources=[source_of(values, at)])), at)


def _combining(partial: Call, table: str, number: int) -> Call:
    return Call(partial.at, COMBINED_BY[partial.name], [cell(table, number, partial.at)])
