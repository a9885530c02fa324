"""The task that creates and alters the tables of one system.  The system's other tasks wait for its first look."""

from __future__ import annotations

import logging
from dataclasses import replace

import msgspec
from msgspec import Struct

from crdtsync.hub.config.checks import connector_with_state, new_connector
from crdtsync.hub.connector import Connector, Unavailable
from crdtsync.hub.connectors import sql
from crdtsync.hub.core.pipeline import Pipeline
from crdtsync.hub.identity.checks import require_known
from crdtsync.hub.kit.catalogue import Catalogue, Column, TableDefinition
from crdtsync.hub.logs import verifications
from crdtsync.hub.operations import actions
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.tables.differences import Differences
from crdtsync.hub.tables.likeness import Likeness, new_tables
from crdtsync.hub.tasks.steps import Steps
from crdtsync.hub.tasks.worker import Worker, WorkerContext

log = logging.getLogger("crdtsync.hub")

LOOK_SECONDS = 2.0  # between two looks, or longer if they are slow
LOOK_SECONDS_MAX = 60.0
SECONDS_PER_TABLE = 0.2  # or longer if there are many tables
REST_FACTOR = 25  # times as long as a look has taken
VANISHED_SECONDS = 10.0  # for which a table may be missing, as in a migration, before it is created again
WARNINGS_MAX = 50


class Known(Struct):
    """What the hub has stored about the table of a flow.  It is stored as a dict."""

    is_ours: bool = False  # the hub has created it, or has set out to
    columns: list[str] = []  # at the last look that found it
    copied: dict[str, str] = {}  # those that its model has or has had, with the type that they first had there
    is_incomplete: bool = False  # it lacks values until all records are delivered again


def with_table_keeper(pipeline: Pipeline, context: WorkerContext, system: str, workers: list[Worker]) -> list[Worker]:
    """The tasks of a system, which have not started yet, and a keeper if its flows need one."""
    flows = [flow for flow in pipeline.config.flows_of(system) if flow.outbound and not flow.dry_run]
    flows = [flow for flow in flows if flow.table_like or flow.all_columns]
    if not flows or not new_connector(pipeline.config, system).can("catalogue"):
        return workers
    keeper = TableKeeper(pipeline, context, system, flows)
    for worker in workers:
        worker.is_held = lambda: not keeper.has_begun
    return [*workers, keeper.worker]


class TableKeeper:
    def __init__(self, pipeline: Pipeline, context: WorkerContext, system: str, flows: list[Flow]) -> None:
        self._pipeline, self._store, self._system, self._flows = pipeline, pipeline.state, system, flows
        self.worker = Worker(context, f"tables/{system}", self._run, system, lane=f"care/{system}")
        self.has_begun = False
        self._model_systems: dict[str, Connector] = {}
        self._missing_since: dict[str, float] = {}  # by flow

    def _run(self, worker: Worker) -> Steps[None]:
        try:
            while not worker.stopping:
                started = self._pipeline.clock.monotonic()
                self._look(worker.connector.catalogue())
                self.has_begun = True
                worker.succeeded()
                rest = REST_FACTOR * (self._pipeline.clock.monotonic() - started)
                yield min(max(LOOK_SECONDS, SECONDS_PER_TABLE * len(self._flows), rest), LOOK_SECONDS_MAX)
        finally:
            while self._model_systems:
                self._model_systems.popitem()[1].close()

    def _look(self, catalogue: Catalogue) -> None:
        found = {flow.resource: catalogue.table(flow.resource) for flow in self._flows}
        tables = {resource: table for resource, table in found.items() if table is not None}
        for flow in self._flows:
            self._take(flow, tables.get(flow.resource))
        # The tables that exist need no model, so they do not wait for one that is down.
        self.has_begun |= any(self._known(flow).copied for flow in self._flows if flow.resource in tables)
        wanted = [flow for flow in self._flows if flow.table_like and not self._store.is_paused(flow.name)]
        likenesses = {flow.name: likeness for flow in wanted if (likeness := self._likeness(flow))}
        present = [each for each in likenesses.values() if each.flow.resource in tables]
        missing = [each for each in likenesses.values() if each.flow.resource not in tables and self._is_due(each.flow)]
        if missing:
            self._create(catalogue, missing, present, tables)
        warnings = [text for each in present for text in self._follow(catalogue, each, tables[each.flow.resource])]
        self._warn(warnings[:WARNINGS_MAX])

    def _warn(self, warnings: list[str]) -> None:
        for text in warnings:
            if text not in self.worker.details.get("warnings", ()):
                log.warning("%s", text)
        self.worker.details["warnings"] = warnings

    # -- what is stored

    def _known(self, flow: Flow) -> Known:
        return msgspec.convert(self._store.rows.get(_row_key(flow), {}), Known)

    def _note(self, flow: Flow, known: Known) -> None:
        if known != self._known(flow):
            self._store.rows.put(_row_key(flow), msgspec.to_builtins(known))

    def _take(self, flow: Flow, table: TableDefinition | None) -> None:
        """Let the flow write the columns that its table has, and have it deliver what those lack."""
        known = self._known(flow)
        if table is None:
            if known.columns and flow.table_like and flow.name not in self._missing_since:
                self._note_vanished(flow)
            return
        self._missing_since.pop(flow.name, None)
        columns = [column.name for column in table.columns]
        if not (flow.map or sql.transforms_out(flow)):
            self._pipeline.routes[flow.name].mapper.table_columns = frozenset(columns)
        if known.is_incomplete or (known.columns and set(columns) - set(known.columns)):
            actions.backfill(self._store, flow.name, "out")
        elif set(known.columns) - set(columns):
            self._retry_refused(flow)
        self._note(flow, msgspec.structs.replace(known, columns=columns, is_incomplete=False))

    def _note_vanished(self, flow: Flow) -> None:
        """After a gap of this kind, only a person can have the missing rows deleted elsewhere."""
        self._missing_since[flow.name] = self._pipeline.clock.monotonic()
        reason = f"The table {flow.resource} has vanished from {self._system}."
        log.warning("%s The hub creates it again unless it is back in %.0f s.", reason, VANISHED_SECONDS)
        with self._pipeline.lock:
            for reader in self._pipeline.config.flows_of(self._system):
                if reader.inbound and reader.verify and reader.resource == flow.resource:
                    verifications.note_gap(self._store, reader.name, "restored", reason)

    def _retry_refused(self, flow: Flow) -> None:
        letters = (letter for _, letter in self._store.rows.items(state.DEAD_LETTERS))
        keys = [letter["key"] for letter in letters if (letter["flow"], letter["kind"]) == (flow.name, "delivery")]
        for start in range(0, len(keys), flow.batch_size):
            actions.deliver_again(self._store, flow.name, keys[start : start + flow.batch_size])

    # -- the models

    def _model_catalogue(self, flow: Flow) -> Catalogue:
        if flow.table_like not in self._model_systems:
            model = connector_with_state(self._pipeline.config, flow.table_like, self._store)
            self._model_systems[flow.table_like] = model  # first, so that it is closed after a doubt
            require_known(self._store, model)
        return self._model_systems[flow.table_like].catalogue()

    def _likeness(self, flow: Flow) -> Likeness | None:
        """None if the model is missing, which the flow that reads it reports."""
        model_flow = self._pipeline.config.model_of(flow)
        assert model_flow is not None
        try:
            model = self._model_catalogue(flow).table(model_flow.resource)
        except Unavailable as error:
            raise Unavailable(f"The tables of {flow.table_like} cannot be looked at. {error}") from None
        return Likeness(flow, model_flow, model) if model is not None and model.columns else None

    def _fitted(self, likeness: Likeness) -> Likeness:
        return replace(likeness, model=self._model_catalogue(likeness.flow).fitted(likeness.model))

    # -- new tables

    def _is_due(self, flow: Flow) -> bool:
        since = self._missing_since.get(flow.name)
        return since is None or self._pipeline.clock.monotonic() - since >= VANISHED_SECONDS

    def _create(
        self, catalogue: Catalogue, missing: list[Likeness], present: list[Likeness], tables: dict[str, TableDefinition]
    ) -> None:
        planned = new_tables([self._fitted(each) for each in missing], present, tables)
        for likeness in missing:
            known, copied = self._known(likeness.flow), likeness.declared_types()
            self._note(likeness.flow, Known(True, known.columns, copied, is_incomplete=bool(known.columns)))
        self._store.node.sync()
        catalogue.create_tables(planned)
        log.info("%s: created the tables %s", self._system, ", ".join(table.name for table in planned))
        for likeness in missing:
            self._take(likeness.flow, catalogue.table(likeness.flow.resource))

    # -- new and dropped columns

    def _follow(self, catalogue: Catalogue, likeness: Likeness, table: TableDefinition) -> list[str]:
        """Alter the table if it is the hub's.  Returns the warnings about what is left to a person."""
        flow, known = likeness.flow, self._known(likeness.flow)
        differences = Differences(self._pipeline.config, likeness, table, known.copied)
        self._note(flow, msgspec.structs.replace(known, copied=differences.copied()))
        if known.is_ours:
            differences.lacking = self._add_columns(catalogue, likeness, differences.lacking)
            for column in differences.needlessly_required():
                self._allow_null(catalogue, flow, column)
        return list(differences.warnings())

    def _add_columns(self, catalogue: Catalogue, likeness: Likeness, names: list[str]) -> list[str]:
        """Returns those that it still lacks, as when the database takes two names for the same."""
        flow, table = likeness.flow, None
        for column in self._fitted(likeness).table().columns if names else ():
            if column.name in names:
                catalogue.add_column(flow.resource, column)
        if names and (table := catalogue.table(flow.resource)):
            self._take(flow, table)
        added = [name for name in names if table and table.column(name)]
        if added:
            log.info("%s: added to the table %s the columns %s", self._system, flow.resource, ", ".join(added))
        return [name for name in names if name not in added]

    def _allow_null(self, catalogue: Catalogue, flow: Flow, column: Column) -> None:
        catalogue.allow_null(flow.resource, column.name)
        altered = catalogue.table(flow.resource)
        if altered is not None and altered.column(column.name) != column:
            self._retry_refused(flow)


def _row_key(flow: Flow) -> str:
    return state.TABLES + state.digest(flow.name, flow.resource)
