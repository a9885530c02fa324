"""Stores what queries need to know of the entities: their names, and the columns of those that come from a database.

The task that reads those columns also gives the status the warnings of `uncopied`.
"""

from __future__ import annotations

from functools import partial

import msgspec

from crdtsync.hub.config import described
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.config.counters import note_references
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.kit.catalogue import Catalogue, TableDefinition, one_look
from crdtsync.hub.rules import uncopied
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.stages.core.worker import Worker, WorkerContext
from crdtsync.hub.store.state import LINKS, State
from crdtsync.hub.tasks.activity import Poll
from crdtsync.hub.tasks.steps import Steps
from crdtsync.query.descriptions import DESCRIPTIONS, FORMER, NAMES

LOOK_SECONDS = 60.0  # a new column needs no look: it is there as soon as a record has it
RETRY_SECONDS = 1.0  # at first, while the database is down or lacks a table


def publish_names(config: HubConfig, store: State) -> None:
    """Also removes the descriptions of entities that no longer come from a database."""
    if (names := described.table_names(config)) != store.rows.get(NAMES, {}):
        store.rows.put(NAMES, names)
    for key in list(store.bucket.keys(DESCRIPTIONS)):
        entity = key.removeprefix(DESCRIPTIONS)
        if entity in config.entities and described.model_flow(config, entity) is None:
            store.rows.delete(key)
    _publish_former_names(config, store)


def _publish_former_names(config: HubConfig, store: State) -> None:
    """The records of an entity stay when the hub stops reading it, so queries have to say that they are old."""
    linked = (entity for entity, links in store.rows.items(LINKS) if links)
    former = [entity for entity in linked if not config.whole.flows_about(entity)]
    if former != store.rows.get(FORMER, []):
        store.rows.put(FORMER, former)


def model_flows(config: HubConfig, system: str) -> list[Flow]:
    """Those of a system whose tables describe their entities."""
    flows = [flow for flow in config.flows_of(system) if described.model_flow(config, flow.entity) is flow]
    return flows if flows and new_connector(config, system).can("catalogue") else []


def describers(context: WorkerContext, system: str) -> list[Worker]:
    """A task for a database that is read.  Start it before the backfill, whose lane it shares, so that it is first."""
    if not (flows := model_flows(context.config, system)):
        return []
    return [Worker(context, f"columns/{system}", partial(_follow, flows), system, lane=f"scan/{system}")]


def _follow(flows: list[Flow], worker: Worker) -> Steps[None]:
    """The tasks that read the tables report a database that is down, so this one does not."""
    config, store, seen, retry = worker.context.config, worker.context.store, "", RETRY_SECONDS
    pointers: uncopied.Tables = ()
    poll = Poll([worker.context.activity(worker.system)], follows_rows=True)
    while not worker.stopping:
        if not poll.take() and seen:
            yield LOOK_SECONDS
            continue
        is_complete = False
        try:
            if not all(store.is_paused(flow.name) for flow in flows) or not seen:
                catalogue = worker.connector.catalogue()
                version = catalogue.schema_version()
                if not (is_complete := bool(seen and version == seen)):
                    tables = describe_tables(config, store, catalogue, flows)
                    is_complete, pointers = len(tables) == len(flows), uncopied.with_pointers(tables)
                seen = version if is_complete else ""
                worker.warn(uncopied.warnings(config, worker.system, catalogue, pointers))
        except Unavailable:
            pass
        finally:
            worker.disconnect()
        worker.succeeded()
        yield LOOK_SECONDS if is_complete else retry
        retry = RETRY_SECONDS if is_complete else min(2 * retry, LOOK_SECONDS)


def describe_tables(
    config: HubConfig, store: State, catalogue: Catalogue, flows: list[Flow]
) -> list[tuple[Flow, TableDefinition]]:
    """Returns the tables that exist."""
    with one_look(catalogue):
        tables = [(flow, table) for flow in flows if (table := catalogue.table(flow.resource))]
    for flow, table in tables:
        note_references(config, store, flow, table)
        before = described.load(store, flow.entity)
        if (description := described.describe(config, flow, table, before)) != before:
            store.rows.put(DESCRIPTIONS + flow.entity, msgspec.to_builtins(description))
    return tables
