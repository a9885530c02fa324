"""Reads the tables that a system's copies are modelled on."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace

from crdtsync.hub.config.checks import connector_with_state
from crdtsync.hub.connector import Connector, Unavailable
from crdtsync.hub.kit.catalogue import Catalogue, TableDefinition, one_look
from crdtsync.hub.rules.identity.checks import require_known
from crdtsync.hub.schema.tables.closest import detailed
from crdtsync.hub.schema.tables.earlier_changes import EarlierChanges
from crdtsync.hub.schema.tables.likeness import Likeness
from crdtsync.hub.schema.tables.renaming import returning_columns
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import WorkerContext


class Models:
    def __init__(self, pipeline: Pipeline, context: WorkerContext, flows: Sequence[Flow]) -> None:
        self._pipeline, self._store = pipeline, pipeline.state
        self.systems = sorted({flow.table_like for flow in flows} - {""})
        self.connectors: dict[str, Connector] = {}  # of the systems that have been read
        self.earlier_changes = {system: EarlierChanges(context, system) for system in self.systems}

    def close(self) -> None:
        while self.connectors:
            self.connectors.popitem()[1].close()

    def versions(self, copy: Catalogue) -> list[str]:
        """Return the version of the copy's schema, and those of its models."""
        return [copy.schema_version(), *(each.catalogue().schema_version() for each in self.connectors.values())]

    def catalogue(self, flow: Flow) -> Catalogue:
        if flow.table_like not in self.connectors:
            model = connector_with_state(self._pipeline.config, flow.table_like, self._store)
            self.connectors[flow.table_like] = model  # first, so that it is closed after a doubt
            require_known(self._store, model)
        return self.connectors[flow.table_like].catalogue()

    @contextmanager
    def one_look(self) -> Iterator[None]:
        """Enter `Catalogue.one_look` of each system that has been read."""
        with ExitStack() as looks:
            for each in self.connectors.values():
                looks.enter_context(one_look(each.catalogue()))
            yield

    def likeness(self, flow: Flow) -> Likeness | None:
        return self.likenesses([flow])[0]

    def likenesses(self, flows: Sequence[Flow]) -> list[Likeness | None]:
        """A flow has None if its model is missing, which the flow that reads it reports."""
        found: list[Likeness | None] = []
        with ExitStack() as looks:
            for flow in flows:
                model_flow = self._pipeline.config.model_of(flow)
                assert model_flow is not None
                try:
                    looks.enter_context(one_look(catalogue := self.catalogue(flow)))
                    model = catalogue.table(model_flow.resource)
                except Unavailable as error:
                    raise Unavailable(f"The tables of {flow.table_like} cannot be looked at. {error}") from None
                if model is None or not model.columns:
                    found.append(None)
                else:
                    self._let_write(model_flow, model)
                    found.append(Likeness.of(self._pipeline.config, flow, model_flow, model))
        return found

    def _let_write(self, model_flow: Flow, model: TableDefinition) -> None:
        """Rows with a model's new column may come back to it before its own keeper has noticed that column."""
        route = self._pipeline.routes.get(model_flow.name)
        if route is not None and (columns := route.mapper.table_columns) is not None:
            new = {column.name for column in model.columns} - columns
            route.mapper.table_columns = columns | (new and new - returning_columns(self._store, model_flow, model))

    def fitted(self, likeness: Likeness) -> Likeness:
        model = self.catalogue(likeness.flow)
        return detailed(replace(likeness, model=model.fitted(likeness.model)), model)
