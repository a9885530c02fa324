"""Reads the tables that a system has now, and tells their flows which columns they can write."""

from __future__ import annotations

import logging
from collections.abc import Sequence

import msgspec

from crdtsync.hub.connectors import sql
from crdtsync.hub.kit.catalogue import Catalogue, TableDefinition, tables_named
from crdtsync.hub.kit.data_versions import data_version
from crdtsync.hub.operations import actions
from crdtsync.hub.recovery.open_gaps import note_gap
from crdtsync.hub.schema.tables.keys import note_keys_at_risk
from crdtsync.hub.schema.tables.known import Known
from crdtsync.hub.schema.tables.redeliveries import Redeliveries
from crdtsync.hub.schema.tables.renaming import is_unnoted, returning_columns
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.store.first_copies import has_had_first_copy

log = logging.getLogger("crdtsync.hub")

VANISHED_SECONDS = 10.0  # for which a table may be missing, as in a migration, before it is created again


class PresentTables:
    def __init__(
        self, pipeline: Pipeline, worker: Worker, system: str, flows: list[Flow], redeliveries: Redeliveries
    ) -> None:
        self._pipeline, self._store, self._system, self._flows = pipeline, pipeline.state, system, flows
        self._worker, self._tracker, self._redeliveries = worker, worker.context.tracker(system), redeliveries
        self._missing_since: dict[str, float] = {}  # by flow
        self._last_read: tuple[str, dict[str, TableDefinition | None]] = "", {}  # see `read_all`

    @property
    def is_any_missing(self) -> bool:
        return bool(self._missing_since)

    def read(self, catalogue: Catalogue, flows: Sequence[Flow]) -> dict[str, TableDefinition]:
        """Return the tables that exist, by their resource."""
        return self._take_all(flows, tables_named(catalogue, (flow.resource for flow in flows)))

    def read_all(self, catalogue: Catalogue) -> dict[str, TableDefinition]:
        """The tables are read again after any commit, since the schema's version misses some changes."""
        if not (version := data_version(catalogue, self._pipeline.clock)) or version != self._last_read[0]:
            self._last_read = version, tables_named(catalogue, (flow.resource for flow in self._flows))
        return self._take_all(self._flows, self._last_read[1])

    def _take_all(self, flows: Sequence[Flow], found: dict[str, TableDefinition | None]) -> dict[str, TableDefinition]:
        for flow in flows:
            self.take(flow, found[flow.resource])
        return {resource: table for resource, table in found.items() if table is not None}

    def note_keys_at_risk(self) -> None:
        tables = {name: table for name, table in self._last_read[1].items() if table is not None}
        note_keys_at_risk(self._store, self._system, self._flows, tables)

    def take(self, flow: Flow, table: TableDefinition | None) -> None:
        """Let the flow write the columns that its table has, and have it deliver what those lack."""
        known = Known.load(self._store, flow)
        self._tracker.keys.note(flow, table, is_copy=known.is_ours)
        if table is None:
            if (
                known.columns
                and flow.table_like
                and flow.name not in self._missing_since
                and not self._is_renamed(flow)
            ):
                self._note_vanished(flow)
            return
        self._missing_since.pop(flow.name, None)
        if self._tracker.note_repeated_renames(flow, table):
            return
        mapper, names = self._pipeline.routes[flow.name].mapper, [column.name for column in table.columns]
        columns = list(map(flow.first_name, names))
        if is_in_doubt := self.is_unnoted(flow, table) or self._is_renaming(flow, known, columns):
            names += map(flow.column_for, known.columns)  # a write fails, rather than lose the value of a renamed one
            names = list(set(names) - returning_columns(self._store, flow, table))
        elif known.columns and set(columns) - set(known.columns):
            self._await_unlogged_values(flow)
        if not (flow.map or sql.transforms_out(flow)):
            mapper.table_columns = frozenset(names)
        if is_in_doubt:
            return
        if known.is_incomplete or (known.columns and set(columns) - set(known.columns)):
            actions.backfill(self._store, flow.name, "out")
        elif set(known.columns) - set(columns):
            self._redeliveries.retry([flow])
        lost = sorted({*known.lost, *known.columns} - set(columns))
        msgspec.structs.replace(known, columns=columns, lost=lost, is_incomplete=False).save(self._store, flow)

    def _await_unlogged_values(self, flow: Flow) -> None:
        """SQLite's triggers lack a new column, so a write would destroy its values before the stream reports a gap."""
        pipeline, route = self._pipeline, self._pipeline.routes[flow.name]
        if route.two_way and pipeline.config.systems[self._system].type == "sqlite":
            awaited = pipeline.in_flight.awaited_log
            awaited[route.link_prefix] = max(awaited.get(route.link_prefix, 0), pipeline.clock.time())

    def is_unnoted(self, flow: Flow, table: TableDefinition | None) -> bool:
        return self._pipeline.routes[flow.name].two_way and is_unnoted(self._store, flow, table)

    def _is_renamed(self, flow: Flow) -> bool:
        """Return whether a missing table has the new name of its model, or the flows are about to get new names."""
        reader, catalogue = self._pipeline.config.model_of(flow), self._worker.connector.catalogue()
        if flow.follow_renames and reader and reader.resource != flow.resource and catalogue.table(reader.resource):
            return True
        if self.is_unnoted(flow, None):  # the stream has yet to report it
            self._tracker.look(catalogue)
        return self._tracker.is_outdated

    def _is_renaming(self, flow: Flow, known: Known, columns: list[str]) -> bool:
        """Return whether a column has the new name of its model, which the flow has yet to get."""
        reader = self._pipeline.config.model_of(flow) if flow.follow_renames and known.is_ours else None
        gone = set(known.columns) - set(columns)
        return reader is not None and any(reader.renamed.get(name) in columns for name in gone)

    def _note_vanished(self, flow: Flow) -> None:
        """After a gap of this kind, only a person can have the missing rows deleted elsewhere."""
        self._missing_since[flow.name] = self._pipeline.clock.monotonic()
        reason = f"The table {flow.resource} has vanished from {self._system}."
        if self._migrates_itself(flow):
            log.warning("%s Its rows wait until it is back, or %s has had the same migration.", reason, flow.table_like)
        else:
            log.warning("%s The hub creates it again unless it is back in %.0f s.", reason, VANISHED_SECONDS)
        with self._pipeline.lock:
            for reader in self._pipeline.config.flows_of(self._system):
                if reader.inbound and reader.verify and reader.resource == flow.resource:
                    note_gap(self._store, reader.name, "restored", reason)

    def may_be_created(self, flow: Flow) -> bool:
        since = self._missing_since.get(flow.name)
        if since is not None and self._migrates_itself(flow):
            return False
        return since is None or self._pipeline.clock.monotonic() - since >= VANISHED_SECONDS

    def _migrates_itself(self, flow: Flow) -> bool:
        """Then a table may be missing because its database was the first to rename or to drop it."""
        return (
            flow.follow_renames and not Known.load(self._store, flow).is_ours and has_had_first_copy(self._store, flow)
        )
