"""Lists what the databases do themselves after an answer about a held row: follow foreign keys, compute columns."""

from __future__ import annotations

from collections import defaultdict
from typing import NamedTuple

from crdtsync.hub.config.ids import is_database
from crdtsync.hub.connectors import sql
from crdtsync.hub.recovery.proofs import key_fields
from crdtsync.hub.rules.ids.enforced import EnforcedKeys
from crdtsync.hub.rules.migrations.models import load_model
from crdtsync.hub.stages.core.pipeline import Pipeline


class Reference(NamedTuple):
    field: str
    parent: str  # its entity
    on_delete: str
    is_in_key: bool


class Schema(NamedTuple):
    """Has what the previews of one entity's rows need to know of its tables."""

    references: list[str]  # the fields with a foreign key
    computed: dict[str, set[str]]  # by field, the systems in which it is a generated column


def schema_of(pipeline: Pipeline, entity: str) -> Schema:
    return Schema([each.field for each in references_of(pipeline, entity)], _computed_fields(pipeline, entity))


def references_of(pipeline: Pipeline, entity: str) -> list[Reference]:
    """Return the foreign keys of one column that the entity's table has in its first database."""
    config, store = pipeline.config, pipeline.state
    readers = [flow for flow in config.flows_about(entity) if flow.inbound]
    route = pipeline.routes[min(readers, key=lambda flow: not is_database(config, flow.system)).name]
    parents = EnforcedKeys.as_last_seen(config, store, route.flow.system).by_entity()[entity]
    model = load_model(store, route.flow.system, route.flow.resource)
    return [
        Reference(field, parents[field], key.on_delete, route.flow.is_keyless or field in key_fields(route))
        for key in (model.table.foreign_keys if model else ())
        for field in (sql.fields_from(route.flow, key.columns) if len(key.columns) == 1 else ())
        if field in parents
    ]


def _computed_fields(pipeline: Pipeline, entity: str) -> dict[str, set[str]]:
    systems = defaultdict[str, set[str]](set)
    for flow in (each for each in pipeline.config.flows_about(entity) if each.inbound):
        if model := load_model(pipeline.state, flow.system, flow.resource):
            for field in sql.fields_from(flow, [column.name for column in model.table.columns if column.computed]):
                systems[field].add(flow.system)
    return dict(systems)
