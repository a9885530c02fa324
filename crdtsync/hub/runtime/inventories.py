"""The task that compares a database's inventory with the database, after the hub's start.

It runs where something has left the file, so that the status names what is really there.  It also gives a hub of an
earlier release its inventory, by the names of the objects.
"""

from __future__ import annotations

from contextlib import closing, suppress
from functools import partial

from crdtsync.hub.config.ids import is_database
from crdtsync.hub.connector import Connector, Unavailable
from crdtsync.hub.connectors.sql.switching import REPLACED
from crdtsync.hub.kit.hub_objects import SEQUENCE
from crdtsync.hub.rules.identity.checks import known_connector
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.stages.core.worker import Worker, WorkerContext
from crdtsync.hub.store.inventory import usage as usages
from crdtsync.hub.store.inventory.leftovers import Needs
from crdtsync.hub.store.inventory.objects import StoredInventory
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.steps import Signal, Steps, Wait

RETRY_SECONDS = 10.0
DONE_SECONDS = 86_400.0


def inventory_takers(context: WorkerContext, system: str) -> list[Worker]:
    if context.config.partition is not None or not _is_due(context.config.whole, context.store, system):
        return []
    return [Worker(context, f"inventory/{system}", partial(_run, system), lane=f"guards/{system}")]


def _is_due(config: HubConfig, store: State, system: str) -> bool:
    flows, usage = config.flows_of(system), usages.load(store, system)
    if not flows or usage is None or not is_database(config, system):
        return False
    return not (usage.is_recorded and Needs(flows, usage).are_all)


def _run(system: str, worker: Worker) -> Steps[None]:
    """The tasks that need the database report that it is down, so this one does not."""
    config, store, seconds = worker.context.config.whole, worker.context.store, RETRY_SECONDS
    with suppress(Unavailable), closing(known_connector(config, system, store)) as connector:
        take_inventory(config, store, connector)
        seconds = DONE_SECONDS
    worker.succeeded()
    yield Wait(Signal(), seconds)


def take_inventory(config: HubConfig, store: State, connector: Connector) -> None:
    """What the flows need is never forgotten, since it may be about to be created.  Raises Unavailable."""
    system = connector.system.name
    if not (_is_due(config, store, system) and connector.can("hub_objects")):
        return
    usage, inventory = usages.load(store, system), StoredInventory(store, system)
    assert usage is not None
    needs, before = Needs(config.flows_of(system), usage), inventory.objects()
    found = {each.key: each for each in connector.hub_objects(usage.use) if each.kind != SEQUENCE}
    recorded = {each.key for each in before}
    lasting = (each for each in found.values() if REPLACED not in each.table)  # such a table is about to be dropped
    inventory.note(*(each for each in lasting if each.key not in recorded))
    inventory.forget(*(each for each in before if each.key not in found and not needs.include(each)))
