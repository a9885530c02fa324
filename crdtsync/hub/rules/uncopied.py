"""Warns of data that belongs with a database's tables, but that no flow carries.

`hub init`, `hub check` and the status all show these warnings.  Each ends once the hub file accepts it.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing, suppress

from crdtsync.hub.config import described
from crdtsync.hub.config.added import KnownTables
from crdtsync.hub.config.checks import connector_with_state
from crdtsync.hub.connector import Connector, Problem, Unavailable
from crdtsync.hub.kit.catalogue import LARGE_OBJECTS, Catalogue, TableDefinition
from crdtsync.hub.spec import Flow, HubConfig

WARNINGS_MAX = 50

Tables = Sequence[tuple[Flow, TableDefinition]]  # each with the flow that reads it


def with_pointers(tables: Tables) -> Tables:
    return [(flow, table) for flow, table in tables if any(column.is_pointer for column in table.columns)]


def warnings(config: HubConfig, system: str, catalogue: Catalogue, pointers: Tables) -> list[str]:
    """`pointers` are the system's tables `with_pointers`."""
    others = _about_other_data(config, system, catalogue, has_pointers=bool(pointers))
    return [*_about_pointers(config, pointers), *others][:WARNINGS_MAX]


def _about_pointers(config: HubConfig, tables: Tables) -> Iterator[str]:
    """The columns whose numbers would be copied without what they stand for.  A field with a `type` is meant so."""
    for flow, table in tables:
        fields, sources = config.entities[flow.entity].fields, described.sources_of(config, flow, table)
        for field, source in sources.items():
            column = table.column(source)
            if column is not None and column.is_pointer and not (field in fields and fields[field].type):
                kind = "integer" if column.kind == "integer" else "list"
                yield (
                    f"The column {column.name!r} of {table.name} in {flow.system} holds OIDs, as of large objects. The "
                    "hub copies only these numbers, and elsewhere they point to nothing or to other data. Keep the "
                    f"data in a bytea column. If the numbers are all you need, give the field {field!r} "
                    f'type = "{kind}" in [entities.{flow.entity}].'
                )


def _about_other_data(config: HubConfig, system: str, catalogue: Catalogue, *, has_pointers: bool) -> Iterator[str]:
    """What is in none of the user's tables, if the file stands for the whole database.

    `has_pointers`: a column that is read has a type for large objects, so `_about_pointers` covers those.
    """
    if system not in config.followed or not config.followed[system].new_tables:
        return
    known, read = KnownTables(config, None, system), {flow.resource for flow in config.flows_of(system)}
    for name, words in catalogue.other_data().items():
        if name not in known and name not in read and not (has_pointers and name == LARGE_OBJECTS):
            yield (
                f"The hub does not copy {words} from {system}. If another database needs them, copy them yourself. "
                f'To end this warning, list "{name}" in `known_tables`.'
            )


def problems(config: HubConfig, connector: Connector) -> Iterator[Problem]:
    """For `hub check`: the warnings above, and the extensions that an exact copy in this system could not get."""
    if not connector.can("catalogue"):
        return
    catalogue = connector.catalogue()
    flows = [flow for flow in connector.flows if described.model_flow(config, flow.entity) is flow]
    tables = [(flow, table) for flow in flows if (table := catalogue.table(flow.resource))]
    found = warnings(config, connector.system.name, catalogue, with_pointers(tables))
    yield from (Problem(text, warning=True) for text in (*found, *_about_extensions(config, connector)))


def _about_extensions(config: HubConfig, connector: Connector) -> Iterator[str]:
    """A table that is created without its extension stays no exact copy, so a person should hear of it beforehand."""
    catalogue, flows = connector.catalogue(), [flow for flow in connector.flows if flow.schema == "whole"]
    for model in sorted({flow.table_like for flow in flows if flow.table_like}):
        obstacles: dict[str, str] = {}
        if config.systems[model].type == connector.system.type:
            with suppress(Unavailable), closing(connector_with_state(config, model, None)) as source:
                obstacles = catalogue.obstacles_to_extensions(source.catalogue().extensions())
        if obstacles and any(catalogue.table(flow.resource) is None for flow in flows if flow.table_like == model):
            for name, advice in obstacles.items():
                yield (
                    f"The hub cannot create the extension {name}, which {model} has. Without it, a table that needs it "
                    f"is no exact copy, and columns of its types become text. {advice}"
                )
