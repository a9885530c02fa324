"""Reads the tables that a system's copies are modelled on."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.kit.catalogue import Catalogue, TableDefinition
from crdtsync.hub.rules.descriptions.description import Description
from crdtsync.hub.schema.tables.closest import detailed
from crdtsync.hub.schema.tables.earlier_changes import EarlierChanges
from crdtsync.hub.schema.tables.likeness import Likeness
from crdtsync.hub.schema.tables.renaming import returning_columns
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import WorkerContext
from crdtsync.hub.tasks.lifecycle.conditions import MustWait


class Models:
    def __init__(self, pipeline: Pipeline, context: WorkerContext, flows: Sequence[Flow]) -> None:
        self._pipeline, self._store = pipeline, pipeline.state
        self.systems = sorted({flow.table_like for flow in flows} - {""})
        self._all = {name: Description(pipeline.config, self._store, name) for name in self.systems}
        self.reached = [name for name, each in self._all.items() if each.is_reached]
        self.used: dict[str, Description] = {}  # of the systems that have been read
        self.earlier_changes = {system: EarlierChanges(context, system) for system in self.systems}

    def close(self) -> None:
        self.unpin()
        while self.used:
            self.used.popitem()[1].close()

    def unpin(self) -> None:
        """Call it after each look."""
        for each in self.used.values():
            each.unpin()

    def stamps(self) -> list[str]:
        return [each.stamp for each in self._all.values()]

    def versions(self, copy: Catalogue) -> list[str]:
        """Return the version of the copy's schema, and those of its models."""
        return [copy.schema_version(), *(each.schema_version() for each in self.used.values())]

    def of(self, flow: Flow) -> Description:
        """Return the description of the system that has a flow's model."""
        description = self.used[flow.table_like] = self._all[flow.table_like]
        description.pin()
        return description

    @contextmanager
    def one_look(self) -> Iterator[None]:
        """Enter `Catalogue.one_look` of each system that has been read."""
        with ExitStack() as looks:
            for each in self.used.values():
                looks.enter_context(each.one_look())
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
                    looks.enter_context(self.of(flow).one_look())
                    model = self.of(flow).table(model_flow.resource)
                except MustWait:
                    raise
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
        model = self.of(likeness.flow)
        return detailed(replace(likeness, model=model.fitted(likeness.model)), model, is_fitted=True)
