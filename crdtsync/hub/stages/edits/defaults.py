"""Dates a column's default so that it loses to what a user has written in another database.

While the file leaves a column out, the hub inserts rows without it, and they get its default.  When the column is read
again, that default would tie with the value in the original row, or be later.

| a first value that is its column's default                | loses to            |
|-----------------------------------------------------------|---------------------|
| in a row that the hub has inserted                        | any value, and NULL |
| the same if the column is NOT NULL, or in an original row | any other value     |

This holds only if both tables had the column when the row was inserted.  A migration's default has to fill the NULLs.

Two databases may add a column at different times.  What a migration has filled in then loses to any other value.
In a row that the hub has inserted, it also loses to a NULL that the original row has in spite of a default.

SQLite logs a new column only once the hub has noticed it.  What the application writes until then is found without a
time, and still beats another database's default.

`fills.py` has the rules for a column that a rebuild has filled in without declaring a default.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence, Set
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connectors import sql
from crdtsync.hub.kit.catalogue import Column
from crdtsync.hub.mapping.pages import Arrival
from crdtsync.hub.mapping.sameness import is_stamp
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.migrations.defaults import is_default, value_in_table
from crdtsync.hub.rules.migrations.models import model_in
from crdtsync.hub.rules.migrations.recopies import is_created_by_hub
from crdtsync.hub.rules.migrations.values import is_constant_default
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.edits.fills import Fills, column_name, time_of_first_value
from crdtsync.hub.store.links import assumptions, corrections
from crdtsync.hub.store.links.edit import (
    BLANK,
    EXISTS,
    INITIAL,
    NEVER,
    Snapshot,
    Time,
    just_after,
    time_of,
)
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.links.marks import Basis

CLOCKS = ("CURRENT_TIMESTAMP", "CURRENT_DATE")


class Defaults:
    """Dates the defaults that one inbound flow reads."""

    def __init__(self, route: Route, routes: Sequence[Route], writer: Route | None) -> None:
        """`routes` are those of its entity, and `writer` is the one that writes its table."""
        self._route, self._flow, self._writer = route, route.flow, writer
        self._routes = {each.flow.system: each for each in routes if each.flow.inbound and each.exact}
        self._readers = {system: each.flow for system, each in self._routes.items()}
        self._fills = Fills(route, self._routes.values())

    def assume_in_returned_columns(
        self, work: Work, record: Record, link: Link, snapshot: Snapshot, row: Mapping[str, Any]
    ) -> None:
        """Keep the default of a lost column that a person has added again from replacing the record's value.

        Call it before the `snapshot` of an event's `row` is compared.  `stages/inbound/renewals.py` has emptied the
        known value.
        """
        flow = self._flow
        model = model_in(work.cached, flow.system, flow.resource) if self._route.two_way and link.exists else None
        if model is None:
            return
        is_by_hand = model.returned_columns and not is_created_by_hub(work.state, flow)
        for name in sql.fields_from(flow, model.replaced_columns + (model.returned_columns if is_by_hand else [])):
            is_lost = link.known.get(name) is None and record.merged.values.get(name) is not None
            is_replaceable = self._route.rules.policies.get(name, "lww") == "lww"
            if is_lost and is_replaceable and is_filled_in(work, flow, name, row):
                assumptions.assume(link, name, snapshot.get(name))

    def filled_before_echo(self, record: Record, link: Link, echo: Mapping[str, Any]) -> set[str]:
        """Return the new fields of a known row that an echo shows first, and for which the record has no value.

        A migration's default beats the NULL that another table got with the column, and loses to any unmerged edit.
        """
        if self._flow.table_like or not (self._flow.all_columns and link.known.get(EXISTS)):
            return set()
        new = (name for name, value in echo.items() if value is not None and link.has_never_seen(name))
        blank = (
            name for name in new if record.merged.time_of(name) <= BLANK and record.merged.values.get(name) is None
        )
        return {name for name in blank if self._route.rules.policies.get(name, "lww") == "lww"}

    def date_as_found(self, record: Record, link: Link, names: Iterable[str]) -> None:
        """Date the edits of such fields as if a scan had found them."""
        for name in names:
            mark_as_first_value(record, link, name)

    def backdate_inserted(self, work: Work, record: Record, link: Link, arrival: Arrival, edited: list[str]) -> None:
        """Date the defaults among the edits that a backfill, or the echo of an insert, has brought."""
        creation = record.merged.winners.get(EXISTS)
        creator = self._readers.get(creation.system) if creation and record.merged.exists else None
        if creation is None or creator is None or EXISTS in edited or not self._route.exact:
            return
        is_copy = _is_copy(link)
        if not (is_copy or (creator.link == self._flow.link and creation.time > INITIAL)):
            return
        for name in (name for name in edited if self._is_first_value(link, name, arrival)):
            column = _column_at(work, self._flow, name, creation.time)
            if column is None:
                continue
            value = value_in_table(work.state, self._flow, column, arrival.event.data)
            if _column_at(work, creator, name, creation.time) is None:
                if is_copy and is_constant_default(column, value):
                    _mark_before_migration(work, record, link, name, column, creator)
            elif is_copy and _may_be_default(column, value, creation.time, arrival.origin.received):
                _mark_in_copy(record, link, name, column, value)
            elif not is_copy and is_constant_default(column, value):
                mark_as_first_value(record, link, name)

    def backdate_filled(
        self,
        work: Work,
        record: Record,
        link: Link,
        arrival: Arrival,
        edited: list[str],
        new_fields: Set[str],
        *,
        may_be_unlogged: bool,
    ) -> None:
        """Date the first values of a column that a migration has added to a known row.

        They `may_be_unlogged` until every row has been read since the migration.  A later value is an edit.
        The row has never shown the `new_fields` before, not even with NULL.
        """
        for name in (link.edits.keys() & edited) - link.written.keys():
            edit, policy = link.edits[name], self._route.rules.policies.get(name, "lww")
            if edit.after != NEVER or edit.old is not None or edit.value is None or policy != "lww":
                continue
            column, added_at = _added_column(work, self._flow, name)
            if column is None or added_at == NEVER:
                continue
            value = value_in_table(work.state, self._flow, column, arrival.event.data)
            may_be_default = _may_be_default(column, value, link.created_at, arrival.origin.received)
            lacked_triggers = may_be_unlogged and column.dialect == "sqlite"  # while it altered the table
            if may_be_unlogged and may_be_default and self._yields_to_original(work, record, link, name):
                _mark_in_copy(record, link, name, column, value)
            elif lacked_triggers and not may_be_default and self._replaces_default(work, record, name, edit.value):
                after = record.merged.time_of(name)
                corrections.date_edit(link, name, max(edit.time, just_after(after)), after=after)
            elif _is_fill(column, value):
                mark_as_first_value(record, link, name)
            elif name in new_fields and self._fills.may_meet_fill(work, name, column, edit):
                self._fills.date(work, record, link, name, value)
            elif edit.time <= INITIAL and _is_copy(link) and self._had_column_before(work, name, added_at):
                mark_as_first_value(record, link, name)  # a framework may drop the default after it has used it

    def _replaces_default(self, work: Work, record: Record, field: str, value: Any) -> bool:
        """Return whether the record has only the default of a migration or its insert, and the value is another."""
        merged = record.merged
        winner = merged.winners.get(field)
        route = self._routes.get(winner.system) if winner else None
        if route is None or merged.time_of(field) > max(INITIAL, merged.time_of(EXISTS)):
            return False
        column, _ = _added_column(work, route.flow, field)
        if column is None or is_default(work.state, route, column, field, {**merged.values, field: value}):
            return False  # a rebuild can fill it in without declaring it
        return is_default(work.state, route, column, field, merged.values)

    def _yields_to_original(self, work: Work, record: Record, link: Link, field: str) -> bool:
        """Return whether the hub has copied the row from one in which only a user can have left the field NULL."""
        creation = record.merged.winners.get(EXISTS)
        creator = self._readers.get(creation.system) if creation and _is_copy(link) else None
        if creation is None or creator is None:
            return False
        column, added_at = _added_column(work, creator, field)
        # A column that the hub adds is NULL in the rows that its table already has.
        return column is not None and column.has_default and (not creator.table_like or added_at < creation.time)

    def _had_column_before(self, work: Work, field: str, time: Time) -> bool:
        """Return whether any of the databases had."""
        return any(_column_at(work, flow, field, time) for flow in self._readers.values())

    def _is_first_value(self, link: Link, name: str, arrival: Arrival) -> bool:
        """Return whether the edit is only the first sight of a field that another system's value can replace."""
        edit, event = link.edits[name], arrival.event
        if edit.after != NEVER or name in link.written or self._route.rules.policies.get(name, "lww") != "lww":
            return False
        is_undated = edit.time <= INITIAL or (event.own and event.type == "insert")
        return is_undated and self._writer is not None and self._writer.mapper.sends(name)


def is_filled_in(work: Work, flow: Flow, field: str, row: Mapping[str, Any]) -> bool:
    """Return whether an event's row has in a field's column only what it has got when a migration added that."""
    column, added_at = _added_column(work, flow, field)
    if column is None or added_at == NEVER or column.name not in row:
        return False
    return _is_fill(column, value_in_table(work.state, flow, column, row))


def is_unset(work: Work, flow: Flow, field: str, row: Mapping[str, Any]) -> bool:
    """Return whether an event's row has NULL or the default in a field's column, as it has if nobody has written it."""
    column, _ = _added_column(work, flow, field)
    if column is None or column.name not in row:
        return False
    value = value_in_table(work.state, flow, column, row)
    return value is None or is_constant_default(column, value)


def _is_fill(column: Column, value: Any) -> bool:
    """A column without a default gets NULL, of which a transform may make a value."""
    return is_constant_default(column, value) or (value is None and not column.has_default)


def _is_copy(link: Link) -> bool:
    """Return whether the hub has inserted the row."""
    return EXISTS in link.written and link.written[EXISTS].time > time_of(link.edits.get(EXISTS))


def _column_at(work: Work, flow: Flow, field: str, time: Time) -> Column | None:
    """Return a field's column if the table already had it at that time.  The flow may still leave it out."""
    column, added_at = _added_column(work, flow, field)
    return column if added_at < time else None


def _added_column(work: Work, flow: Flow, field: str) -> tuple[Column | None, Time]:
    """Return a field's column, and when a migration has added it, if one has."""
    name = column_name(flow, field)
    model = model_in(work.cached, flow.system, flow.resource)
    return (None, NEVER) if model is None else (model.table.column(name), model.added_at.get(name, NEVER))


def _may_be_default(column: Column, value: Any, created: Time, now: Time) -> bool:
    if not column.has_default or value is None:
        return not column.has_default and value is None
    if column.default in CLOCKS:
        return is_stamp(value, None, created, now)
    is_computed = not column.default or column.default.endswith("()")  # such as a UUID, so it can be any value
    return is_computed or is_constant_default(column, value)


def _mark_in_copy(record: Record, link: Link, name: str, column: Column, value: Any) -> None:
    if value is None:
        # A third database without a default must not clear another's.
        corrections.mark(link, name, Basis.NO_DEFAULT, BLANK)
    elif column.nullable and record.merged.deleted_at == NEVER:
        corrections.mark(link, name, Basis.DEFAULT, BLANK)
    else:
        mark_as_first_value(record, link, name)


def _mark_before_migration(work: Work, record: Record, link: Link, name: str, column: Column, creator: Flow) -> None:
    """Mark a copy's default if the original row was inserted before the hub saw that column in its table."""
    original, _ = _added_column(work, creator, name)
    is_added_by_hub = is_created_by_hub(work.state, creator)
    if original is not None and original.dialect == "sqlite" and original.has_default and not is_added_by_hub:
        _mark_in_copy(record, link, name, column, link.known[name])  # only a user can have left the original NULL
    else:
        mark_as_first_value(record, link, name)


def mark_as_first_value(record: Record, link: Link, name: str) -> None:
    corrections.mark(link, name, Basis.DEFAULT, time_of_first_value(record))
