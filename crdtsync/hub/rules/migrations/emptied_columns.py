"""Decides about a column that a two-way database has dropped and added again, so that it has lost its values there.

| the database                                             | what happens                                       |
|----------------------------------------------------------|----------------------------------------------------|
| is the source of copies                                  | the column is a new one, and the copies follow     |
| is a copy, and its catalogue shows the drop              | it gets the values again                           |
| is a copy in SQLite, where only the values show the drop | a person is asked                                  |
| is neither                                               | a person is asked, unless no other has the column  |

Nobody is asked unless the column has lost a value that its record still has.  The question is a `Doubt` whose column
keeps its name, and the table is held meanwhile.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import closing, suppress
from itertools import islice
from typing import Any, NamedTuple

from crdtsync.hub.config.renames import naming_of
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connectors import sql
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.kit.catalogue import Catalogue, Column
from crdtsync.hub.kit.migrations import BlankColumn
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.ids.connecting import connect
from crdtsync.hub.rules.migrations.changes import Answers, Change, Doubt, Kind
from crdtsync.hub.rules.migrations.models import TableModel, model_in
from crdtsync.hub.rules.migrations.values import is_constant_default
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.state import State

LOST_IN_REBUILD_MIN = 2  # values.  The application may well clear a single one before the table has triggers again


class Verdict(NamedTuple):
    """Each list has names of columns."""

    replaced: list[str]  # those about which a person has answered
    refilled: list[str]
    doubts: list[Doubt]


class EmptiedColumns:
    """Serves one look at a system."""

    def __init__(
        self, config: HubConfig, store: State, routes: Mapping[str, Route], asked: Collection[Doubt], answers: Answers,
        catalogue: Catalogue | None,
    ) -> None:  # fmt: skip
        """`asked` are the doubts of the last look.  Without a `catalogue`, the schema is as it was then."""
        self._catalogue = catalogue
        self._config, self._store, self._routes, self._asked, self._answers = config, store, routes, asked, answers

    def judge(self, flow: Flow, old: TableModel, new: TableModel | None, changes: Collection[Change]) -> Verdict:
        """Call it for a flow that reads a copy, or a table without copies."""
        if new is None or flow.is_keyless or flow.movements or flow.dry_run or not self._config.two_way(flow):
            return Verdict([], [], [])
        shown = [each.name for each in changes if each.kind is Kind.COLUMN_REPLACED]
        if not flow.table_like:  # `schema/tables/lost_columns.py` has seen to the drop in a copy
            shown += [e.name for e in changes if e.kind is Kind.COLUMN_RETURNED and self._is_missed(flow, e.name)]
        doubted = [each.name for each in self._asked if each.is_of_values and each.table == old.name]
        doubted += [name for name in shown if not flow.table_like and self._has_lost_values(flow, old, new, name)]
        if self._catalogue is not None and not old.is_missing:
            is_rebuilt = not new.continues(old)
            for blank in self._catalogue.blank_columns(new.name, sql.key_columns(flow), is_rebuilt=is_rebuilt):
                is_suspect = blank.name in old.columns and blank.name not in doubted
                if is_suspect and self._has_lost_unseen(
                    flow, old, new, blank, LOST_IN_REBUILD_MIN if is_rebuilt else 1
                ):
                    doubted.append(blank.name)
        doubts = [Doubt(old.name, name, name) for name in new.columns if name in doubted]
        answered = [each.name for each in doubts if each in self._answers]
        accepted = [each.name for each in doubts if self._answers.get(each)]
        refilled = [name for name in dict.fromkeys(shown + answered) if name not in accepted]
        return Verdict(answered, refilled, [each for each in doubts if each not in self._answers])

    def _is_missed(self, flow: Flow, column: str) -> bool:
        """Return whether another system has kept a column that returns.  A counter starts afresh in any case."""
        others = [each for each in self._config.flows_about(flow.entity) if each.inbound and each.link != flow.link]
        for field in sql.fields_from(flow, [column]):
            if field in flow.fields and flow.fields[field].merge == "sum":
                return False
            for other in others:
                model = model_in(self._store.rows.load, other.system, other.resource)
                if model is None or field in sql.fields_from(other, model.columns):
                    return True
        return False

    def _has_lost_values(self, flow: Flow, old: TableModel, new: TableModel, name: str) -> bool:
        is_unknown = self._config.entities[flow.entity].is_partitioned  # only the partitions have its links
        return is_unknown or any(self._links_with_value(flow, old, new.table.column(name)))

    def _has_lost_unseen(self, flow: Flow, old: TableModel, new: TableModel, blank: BlankColumn, least: int) -> bool:
        """Return whether so many rows lack a value that they had at their last recorded change."""
        from crdtsync.hub.rules.ids.translator import Translator  # only a hub with local ids loads it at its start

        with closing(connect(self._config, flow.system, self._store)) as connector:

            def is_lost(key: str, link: Link) -> bool:
                named = self._routes[flow.name].mapper.key_data(key)
                row = connector.with_local_ids(flow, named) if isinstance(connector, Translator) else named
                return row is not None and blank.is_in_unchanged_row(row, link.version)

            links = self._links_with_value(flow, old, new.table.column(blank.name))
            return len(list(islice((key for key, link in links if is_lost(key, link)), least))) == least

    def _links_with_value(self, flow: Flow, old: TableModel, column: Column | None) -> Iterator[tuple[str, Link]]:
        """Yield the keys and links of the rows that had their record's value in a column, and not its default."""
        if column is None or (route := self._routes.get(flow.name)) is None:
            return
        naming, prefix = naming_of(flow, self._config.namings), state.merged_prefix(flow.entity)
        for field in sql.fields_from(flow, [column.name]):
            # An older link may have a value of the column's predecessor.
            alteration = naming.altered.get(field) if naming else None
            since = max(old.added_at.get(column.name, 0), alteration.time if alteration else 0)
            for keys in chunks(name.removeprefix(prefix) for name in self._store.bucket.keys(prefix)):
                work = Work(self._store)
                for record in work.records(flow.entity, keys):
                    link, value = work.link(record, route.link_prefix), record.merged.values.get(field)
                    is_current = link.exists and link.outside is None and link.synced >= since
                    has_value = value is not None and field in link.known and link.has(field, value)
                    if is_current and has_value and not _is_default(route, field, column, link.known[field]):
                        yield record.key, link


def _is_default(route: Route, field: str, column: Column, stored: Any) -> bool:
    with suppress(ValueError):
        return stored is None or is_constant_default(column, route.mapper.fields.unseal({field: stored})[field])
    return False
