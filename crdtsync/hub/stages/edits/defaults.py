"""Dates a column's default so that it loses to what a user has written in another database.

While the file leaves a column out, the hub inserts rows without it, and they get its default.  When the column is read
again, that default would tie with the value in the original row, or be later.

| a first value that is its column's default                | loses to            |
|-----------------------------------------------------------|---------------------|
| in a row that the hub has inserted                        | any value, and NULL |
| the same if the column is NOT NULL, or in an original row | any other value     |

This holds only if both tables had the column when the row was inserted.  A migration's default has to fill the NULLs.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from crdtsync.hub.config.ids import column_of
from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.catalogue import Column
from crdtsync.hub.schema.migrations.models import model_in
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.pages import Arrival
from crdtsync.hub.stages.mapping.sameness import is_stamp, same
from crdtsync.hub.store.links.edit import BLANK, DEFAULTED, EXISTS, INITIAL, NEVER, TICK, Time, time_of
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.records.record import Record
from crdtsync.hub.store.records.work import Work

BOOLEANS = {"TRUE": True, "FALSE": False}
CLOCKS = ("CURRENT_TIMESTAMP", "CURRENT_DATE")


class Defaults:
    """Of one flow that reads."""

    def __init__(self, route: Route, routes: Sequence[Route], writer: Route | None) -> None:
        """`routes` are those of its entity, and `writer` is the one that writes its table."""
        self._route, self._flow, self._writer = route, route.flow, writer
        self._readers = {each.flow.system: each.flow for each in routes if each.flow.inbound and each.exact}

    def backdate(self, work: Work, record: Record, link: Link, arrival: Arrival, edited: list[str]) -> None:
        """Call it with the edits that a backfill, or the echo of an insert, has just found in the link's row."""
        creation = record.merged.winners.get(EXISTS)
        creator = self._readers.get(creation.system) if creation and record.merged.exists else None
        if creation is None or creator is None or EXISTS in edited or not self._route.exact:
            return
        is_copy = EXISTS in link.written and link.written[EXISTS].time > time_of(link.edits.get(EXISTS))
        if not (is_copy or (creator.link == self._flow.link and creation.time > INITIAL)):
            return
        for name in (name for name in edited if self._is_first_value(link, name, arrival)):
            column = _column_at(work, self._flow, name, creation.time)
            if column is None or _column_at(work, creator, name, creation.time) is None:
                continue
            value = arrival.event.data.get(column.name)
            if is_copy and _may_be_default(column, value, creation.time, arrival.origin.received):
                link.edits[name].time = _time_in_copy(record, column, value)
            elif not is_copy and _is_constant_default(column, value):
                link.edits[name].time = _before_first_values(record)

    def _is_first_value(self, link: Link, name: str, arrival: Arrival) -> bool:
        """Return whether the edit is only the first sight of a field that another system's value can replace."""
        edit, event = link.edits[name], arrival.event
        if edit.after != NEVER or name in link.written or self._route.rules.policies.get(name, "lww") != "lww":
            return False
        is_undated = edit.time <= INITIAL or (event.own and event.type == "insert")
        return is_undated and self._writer is not None and self._writer.mapper.sends(name)


def _column_at(work: Work, flow: Flow, field: str, time: Time) -> Column | None:
    """Return a field's column if the table already had it at that time.  The flow may still leave it out."""
    name = column_of(flow.map[field]) if field in flow.map else flow.column_for(field)
    model = model_in(work.cached, flow.system, flow.resource)
    return model.table.column(name) if model is not None and model.added_at.get(name, NEVER) < time else None


def _is_constant_default(column: Column, value: Any) -> bool:
    default = column.default
    if default.startswith("'"):
        text = default[1:-1].replace("''", "'")
        return same(value, text) or (isinstance(value, str) and value == text.ljust(column.size or 0))
    return bool(default) and same(value, BOOLEANS.get(default, default))


def _may_be_default(column: Column, value: Any, created: Time, now: Time) -> bool:
    if not column.has_default or value is None:
        return not column.has_default and value is None
    if column.default in CLOCKS:
        return is_stamp(value, None, created, now)
    is_computed = not column.default or column.default.endswith("()")  # such as a UUID, so it can be any value
    return is_computed or _is_constant_default(column, value)


def _time_in_copy(record: Record, column: Column, value: Any) -> Time:
    if value is None:
        return DEFAULTED - TICK  # a third database without a default must not clear another's
    return DEFAULTED if column.nullable and record.merged.deleted_at == NEVER else _before_first_values(record)


def _before_first_values(record: Record) -> Time:
    """Return a time after the nulls, and after any deletion of the record, which voids earlier edits."""
    deleted_at = record.merged.deleted_at
    return (BLANK + INITIAL) / 2 if deleted_at == NEVER else deleted_at + TICK / 2
