"""Finds what a start would do to the catalogue of a database, besides copying tables and their objects."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from crdtsync.hub.config.ids import id_columns
from crdtsync.hub.connectors.numbering import NumbersRows
from crdtsync.hub.connectors.sequences import HasSequences
from crdtsync.hub.connectors.sql.connector import SqlConnector
from crdtsync.hub.kit.hub_objects import SEQUENCE
from crdtsync.hub.kit.prospects import Change, Prospect
from crdtsync.hub.kit.terms import Term
from crdtsync.hub.schema.dry_run.systems import Systems
from crdtsync.hub.spec import Flow, HubConfig

MOVES_ON = "moves past the ids that the hub inserts"


def own_objects(config: HubConfig, systems: Systems, name: str, guards: Sequence[Change]) -> list[Change]:
    """Call it once the system's tables are planned.  `guards` are the coming changes of its triggers."""
    if not isinstance(database := systems[name].inner, SqlConnector):
        return []
    prospect = Prospect(
        systems.coming_tables[name],
        term=Term(name, 0, is_leased=config.hub.coordination != "majority"),
        has_guards=name in systems.with_copied_triggers or bool(guards),
        local_ids={resource for resource, table in id_columns(config, name).items() if table.id},
    )
    return [*database.planned_changes(prospect), *guards]


def advanced_numbers(config: HubConfig, systems: Systems, flows: Sequence[Flow]) -> Iterator[Change]:
    """Yield what numbers the rows of some existing tables of one system, into which these flows would insert rows."""
    connector = systems[flows[0].system]
    flows = [flow for flow in flows if flow.resource not in connector.new_tables and not _stays_in_range(config, flow)]
    if not (flows and isinstance(connector.inner, NumbersRows)):
        return
    catalogue = connector.inner.catalogue()
    flows = list(filter(connector.inner.numbering().stores_next_id, flows))
    sequences = catalogue.sequences().described() if isinstance(catalogue, HasSequences) else []
    for table in filter(None, (catalogue.table(flow.resource) for flow in flows)):
        for column in (each.name for each in table.columns if each.generated and each.kind == "integer"):
            names = [each.name for each in sequences if (table.name, column) in each.plain]
            yield from (Change("alter", SEQUENCE, name, MOVES_ON) for name in names)
            if not names:
                yield Change("alter", "next id", table.name, MOVES_ON)


def _stays_in_range(config: HubConfig, flow: Flow) -> bool:
    return "ranges" in (config.entities[flow.entity].ids, config.systems[flow.system].ids)
