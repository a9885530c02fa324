"""All references between entities that the hub knows: from the file, the databases' foreign keys, and old data."""

from __future__ import annotations

from crdtsync.hub.operations.description import Description
from crdtsync.hub.rules.migrations.models import model_in
from crdtsync.hub.rules.privacy.joins import KEY
from crdtsync.hub.rules.privacy.references import References
from crdtsync.hub.spec import Entity
from crdtsync.hub.store.inventory import retained
from crdtsync.hub.store.state import State


class Relations(References):
    """It includes the entities with partitions, and those that have ended and left a table behind."""

    def __init__(self, store: State, hub: Description) -> None:
        flows, outlines = [*hub.flows, *hub.partitioned_flows], retained.outlines(store)
        entities = {name: Entity(foreign_keys=each.foreign_keys) for name, each in outlines.items()}
        for flow in hub.partitioned_flows:
            entities[flow.entity] = Entity(fields=flow.fields, foreign_keys=flow.foreign_keys)
        entities |= {name: entity for name, entity in hub.entities.items() if not entity.sql}
        readers = (flow for flow in flows if flow.inbound and not flow.movements)
        models = ((flow, model_in(store.rows.load, flow.system, flow.resource)) for flow in readers)
        super().__init__(store, entities, flows, [(flow, model.table) for flow, model in models if model])
        self._keys = {name: each.key for name, each in outlines.items()} | self._keys

    def fields_in_joins(self, entity: str) -> set[str]:
        """Return the fields by which the entity's records refer to others, or are referred to."""
        ours = (name for join in self.joins if join.child == entity for name in (*join.fields, join.type_field))
        return {KEY, *ours, *(name for join in self.joins if join.parent == entity for name in join.referenced)}
