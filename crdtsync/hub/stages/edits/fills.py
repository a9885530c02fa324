"""Dates the first values of a column that a SQLite rebuild has added without a default, as Django's does.

The rebuild gives all rows one value, the *fill*, and drops the hub's triggers.  Until the hub has looked at the new
table, the application can write without a trace.  So even a value that all rows have may have been entered.  A server
that has dropped the column's default does not show its fill either.

A first value counts as a default only in these cases:

- Every other database that migrates by itself declares it as its default, or had it in all rows at the first look.
  Whatever else they have was therefore entered in place of this value.
- All rows had it, and the hub adds the column to the other databases, whose values are therefore later.
- All of several rows had it, and it is the time of the rebuild, as with Django's `timezone.now`.

Any other first value may be a fill or an entered one.  It loses to a logged edit and beats a default.  If two such
values differ, `recovery/undated.py` asks.  A flow marks only its own link, so any node may read the other database.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from crdtsync.hub.config.ids import column_of
from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.catalogue import Column
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.migrations.models import RebuiltColumn, digest_of_value, model_in
from crdtsync.hub.rules.migrations.recopies import is_created_by_hub
from crdtsync.hub.rules.migrations.values import is_constant_default
from crdtsync.hub.spec import Flow
from crdtsync.hub.store.links import corrections
from crdtsync.hub.store.links.edit import INITIAL, NEVER, Edit, Time, just_after
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.links.marks import Basis


class Fills:
    """Dates the first values that one two-way flow reads."""

    def __init__(self, route: Route, readers: Iterable[Route]) -> None:
        """`readers` are the routes that read the databases of its entity."""
        self._flow = route.flow
        self._others = [each for each in readers if each.flow.system != route.flow.system]

    def may_meet_fill(self, work: Work, field: str, column: Column, edit: Edit) -> bool:
        """Return whether a field's first value may be a rebuild's fill, or may have to be compared with one."""
        if _rebuilt(work, self._flow, field):
            return True
        if edit.time <= INITIAL:
            return any(_rebuilt(work, each.flow, field) for each in self._others)
        # A server's update of another column can show the default that it has dropped.
        may_be_fill = not (
            column.has_default or column.dialect == "sqlite" or is_created_by_hub(work.state, self._flow)
        )
        return may_be_fill and any(_may_rebuild(work, flow, field) for flow in self._peers(work, field))

    def date(self, work: Work, record: Record, link: Link, field: str, value: Any) -> None:
        """Date such a first value.  `value` is what its column has."""
        own, peers = _rebuilt(work, self._flow, field) or RebuiltColumn(), self._peers(work, field)
        edit, first_time = link.edits[field], time_of_first_value(record)
        was_in_all_rows = own.digest == digest_of_value(value)
        is_own_fill = was_in_all_rows and (own.is_time_of_rebuild or not peers)
        if is_own_fill or (peers and all(_began_with(work, flow, field, value) for flow in peers)):
            corrections.mark(link, field, Basis.DEFAULT, first_time)
        elif not was_in_all_rows and (own.digest or record.merged.time_of(field) > first_time):
            # The event that shows it may have entered it, and later than another database's edit.
            corrections.mark(link, field, Basis.FOUND, max(edit.time, first_time))
        elif link.basis(field, edit.time) is Basis.REPORTED and self._is_read_first(work, record, field, peers):
            corrections.date_edit(link, field, first_time)  # a mark would keep all the table's records from settling
        else:
            corrections.mark(link, field, Basis.FOUND, first_time)

    def _peers(self, work: Work, field: str) -> list[Flow]:
        """Return the flows of the other two-way databases, unless it is the hub that adds the column to them."""
        flows = (each.flow for each in self._others if each.two_way)
        return [flow for flow in flows if not is_created_by_hub(work.state, flow) or _rebuilt(work, flow, field)]

    def _is_read_first(self, work: Work, record: Record, field: str, peers: list[Flow]) -> bool:
        """Return whether no other link has a value, and any that gets one will find this one and be marked."""
        reads_all_systems = work.entity(record.entity).layout.renames
        edits = (work.link(record, each.link_prefix).edits.get(field) for each in self._others)
        return (reads_all_systems or not peers) and all(edit is None or edit.value is None for edit in edits)


def column_name(flow: Flow, field: str) -> str:
    return column_of(flow.map[field]) if field in flow.map else flow.column_for(field)


def time_of_first_value(record: Record) -> Time:
    """It follows the nulls, and any deletion of the record, which voids earlier edits."""
    deleted_at = record.merged.deleted_at
    return INITIAL if deleted_at == NEVER else just_after(deleted_at)


def _rebuilt(work: Work, flow: Flow, field: str) -> RebuiltColumn | None:
    model = model_in(work.cached, flow.system, flow.resource)
    return model.rebuilt_columns.get(column_name(flow, field)) if model else None


def _may_rebuild(work: Work, flow: Flow, field: str) -> bool:
    """Return whether a table has got a field's column by a rebuild, or may still get it that way."""
    model, name = model_in(work.cached, flow.system, flow.resource), column_name(flow, field)
    if model is None or name in model.columns:
        return _rebuilt(work, flow, field) is not None
    return any(each.dialect == "sqlite" for each in model.table.columns)


def _began_with(work: Work, flow: Flow, field: str, value: Any) -> bool:
    """Return whether a field's column has had this value in all rows, or declares it as its default."""
    if rebuilt := _rebuilt(work, flow, field):
        return rebuilt.digest == digest_of_value(value)
    model = model_in(work.cached, flow.system, flow.resource)
    column = model.table.column(column_name(flow, field)) if model else None
    return column is not None and is_constant_default(column, value)
