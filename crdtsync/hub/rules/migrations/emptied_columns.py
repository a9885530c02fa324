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

from collections.abc import Callable, Collection, Iterator
from contextlib import closing, suppress
from functools import partial
from itertools import chain, islice, starmap
from typing import Any, NamedTuple

from msgspec.structs import replace

from crdtsync.hub.config.ids import id_columns
from crdtsync.hub.config.renames import naming_of
from crdtsync.hub.config.routes import Route, compile_routes
from crdtsync.hub.connector import Connector, Write
from crdtsync.hub.connectors import sql
from crdtsync.hub.kit.catalogue import Catalogue
from crdtsync.hub.kit.migrations import BlankColumn
from crdtsync.hub.mapping.mapper import Mapper
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.mapping.sameness import same
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.ids.connecting import connect
from crdtsync.hub.rules.migrations.changes import Answers, Change, Doubt, Kind
from crdtsync.hub.rules.migrations.defaults import is_default
from crdtsync.hub.rules.migrations.models import TableModel, model_in
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import Version
from crdtsync.hub.store.pii import Cipher
from crdtsync.hub.store.state import State

LOST_IN_REBUILD_MIN = 2  # values.  The application may well clear a single one before the table has triggers again
RECORDS_AT_ONCE = 500

InPartition = Callable[..., Any]  # `in_partition` of `operations/partitions.py`, which is in a higher layer


class Verdict(NamedTuple):
    """Each list has names of columns."""

    replaced: list[str]  # those about which a person has answered
    refilled: list[str]
    doubts: list[Doubt]


class ValuedRow(NamedTuple):
    """A row that had its record's value in a field when the hub last read it."""

    key: str  # of the record
    field: str
    version: Version
    value: Any  # as its link has it


def valued_rows(store: State, entity: str, prefix: str, field: str, since: float, after: str) -> tuple[list[Any], str]:
    """Return the `ValuedRow`s among the next records `after` a key, and the last of those keys, or "" at the end.

    Only the links under `prefix` count that were synced `since` a time.
    """
    records, work, found = state.merged_prefix(entity), Work(store), []
    names = islice(store.bucket.keys(records, after and records + after), RECORDS_AT_ONCE)
    keys = [name.removeprefix(records) for name in names]
    for record in work.records(entity, keys):
        link, value = work.link(record, prefix), record.merged.values.get(field)
        is_current = link.exists and link.outside is None and link.synced >= since
        if is_current and value is not None and field in link.known and link.has(field, value):
            found.append([record.key, field, link.version, link.known[field]])
    return found, keys[-1] if keys else ""


class EmptiedColumns:
    """Serves one look at a system."""

    def __init__(
        self, config: HubConfig, store: State, in_partition: InPartition | None, asked: Collection[Doubt],
        answers: Answers, catalogue: Catalogue | None,
    ) -> None:  # fmt: skip
        """`asked` are the doubts of the last look.  Without a `catalogue`, the schema is as it was then."""
        self._catalogue, self._in_partition = catalogue, in_partition
        self._config, self._store, self._asked, self._answers = config, store, asked, answers
        self._routes: dict[str, Route] = {}

    def _route(self, flow: Flow) -> Route:
        """The pipeline lacks those of partitioned entities."""
        if flow.name not in self._routes:
            self._routes |= compile_routes(self._config, Cipher.of(self._config), self._store, system=flow.system)
        return self._routes[flow.name]

    def judge(self, flow: Flow, old: TableModel, new: TableModel | None, changes: Collection[Change]) -> Verdict:
        """Call it for a flow that reads a copy, or a table without copies."""
        if new is None or flow.is_keyless or flow.movements or flow.dry_run or not self._config.two_way(flow):
            return Verdict([], [], [])
        shown = [each.name for each in changes if each.kind is Kind.COLUMN_REPLACED]
        if not flow.table_like:  # `schema/tables/lost_columns.py` has seen to the drop in a copy
            shown += [e.name for e in changes if e.kind is Kind.COLUMN_RETURNED and self._is_missed(flow, e.name)]
        doubted = [each.name for each in self._asked if each.is_of_values and each.table == old.name]
        if not flow.table_like:
            doubted += [name for name in shown if any(self._rows_with_value(flow, old, new, name))]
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

    def _has_lost_unseen(self, flow: Flow, old: TableModel, new: TableModel, blank: BlankColumn, least: int) -> bool:
        """Return whether so many rows lack a value that they had at their last recorded change."""
        from crdtsync.hub.rules.ids.translator import Translator  # only a hub with local ids loads it at its start

        rows = self._rows_with_value(flow, old, new, blank.name)
        if len(first := list(islice(rows, least))) < least:  # a connector takes time for each table of its system
            return False
        defaults: set[tuple[str, str]] = set()  # fields, each with a value for which the column's default stands
        migrated = self._as_migrated(flow, new)
        with closing(connect(self._config, flow.system, self._store)) as connector:

            def is_lost(valued: ValuedRow) -> bool:
                """The row may have yet to follow a change of its record's key."""
                if (value := (valued.field, repr(valued.value))) in defaults:
                    return False
                if (key := Places(Work(self._store), self._route(flow)).system_key(valued.key)) is None:
                    return False
                named = self._route(flow).mapper.key_data(key)
                row = connector.with_local_ids(flow, named) if isinstance(connector, Translator) else named
                if row is None or not blank.is_in_unchanged_row(row, valued.version):
                    return False
                if _still_has(connector, migrated, self._route(flow).mapper, key, valued):
                    defaults.add(value)
                    return False
                return blank.is_in_unchanged_row(row, valued.version)  # the application may have changed it meanwhile

            return len(list(islice(filter(is_lost, chain(first, rows)), least))) == least

    def _as_migrated(self, flow: Flow, new: TableModel) -> Flow:
        """Return a flow that can read the table, although the same migration may have renamed it or other columns."""
        is_wrapped = flow.adapt or flow.resource in id_columns(self._config, flow.system)  # under its former name
        paths = {field: flow.map[field] for field in sql.fields_from(flow, new.columns) if field in flow.map}
        return replace(flow, map=paths, resource=flow.resource if is_wrapped else new.name)

    def _rows_with_value(self, flow: Flow, old: TableModel, new: TableModel, name: str) -> Iterator[ValuedRow]:
        """Yield the rows that had their record's value in a column, and not its default."""
        if (column := new.table.column(name)) is None:
            return
        naming, route = naming_of(flow, self._config.namings), self._route(flow)
        for field in sql.fields_from(flow, [name]):
            # An older link may have a value of the column's predecessor.
            alteration = naming.altered.get(field) if naming else None
            since = max(old.added_at.get(name, 0), alteration.time if alteration else 0)
            is_blank = partial(is_default, self._store, route, column, field)
            for read in self._readers(flow.entity):
                rows, after = read(flow.entity, route.link_prefix, field, since, "")
                while after:
                    valued = (each for each in starmap(ValuedRow, rows) if each.value is not None)
                    yield from (each for each in valued if not is_blank({field: each.value}))
                    rows, after = read(flow.entity, route.link_prefix, field, since, after)

    def _readers(self, entity: str) -> list[Callable[..., tuple[list[Any], str]]]:
        """Return `valued_rows` for each bucket that has records of the entity."""
        spec, ask = self._config.entities[entity], self._in_partition
        if ask is None:
            return []
        if spec.is_partitioned:
            return [partial(ask, self._store, number, valued_rows) for number in range(spec.partitions)]
        return [partial(valued_rows, self._store)]


def _still_has(connector: Connector, flow: Flow, mapper: Mapper, key: str, valued: ValuedRow) -> bool:
    """Return whether the flow reads the value from the row as it is now.  False if the flow no longer fits it.

    Only the row tells what the default stands for under local ids, or if a transform needs the other fields too.
    Raises Unavailable in an outage, so that the look is repeated.
    """
    field = valued.field
    with suppress(sql.SchemaMismatch, NotImplementedError, Invalid, ValueError):
        (row,) = connector.look_up(flow, [Write(key, mapper.key_data(key), {}, {})])
        values = (row and mapper.read(row.data)) or {}
        return field in values and same(values[field], mapper.fields.unseal({field: valued.value})[field])
    return False
