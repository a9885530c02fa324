"""The simulator's outside systems.  They live in memory, and their connectors pass the connector contract.

    with Network(folder, clock) as network:
        erp = network["erp"] = Database(network, "CREATE TABLE items (sku TEXT PRIMARY KEY, name TEXT)")
        with erp.transaction() as transaction:
            transaction.insert("items", {"sku": "A-1", "name": "Kettle"})

A hub file in that folder reaches it as `[systems.erp]`, with `Database.TYPE` as its `type`.

| module                  | holds                                                                       |
|-------------------------|-----------------------------------------------------------------------------|
| `network.py`            | the addresses of one simulation, the hooks, and the faults of every server  |
| `connector.py`          | the base of the connectors, which passes each call through hooks and faults |
| `journal.py`            | the record of all changes, for the oracle                                   |
| `engine.py`             | SQLite in memory, which tells what each transaction has changed             |
| `database.py`           | a database server: its log, and its failovers, restores and clones          |
| `row_numbers.py`        | follows each row through the changes of its key, for the journal            |
| `application.py`        | the transactions of the application                                         |
| `database_connector.py` | the hub's SQLite connector on that engine, with PostgreSQL's identity       |
| `replication.py`        | the stream of a database's log, and its gaps                                |
| `cache.py`, `queue.py`  | two targets, each with its connector                                        |
"""

from crdtsync.devtools.hub_sim.systems.application import Application, Refused
from crdtsync.devtools.hub_sim.systems.cache import Cache
from crdtsync.devtools.hub_sim.systems.connector import MemoryConnector
from crdtsync.devtools.hub_sim.systems.database import Backup, Database
from crdtsync.devtools.hub_sim.systems.journal import Change
from crdtsync.devtools.hub_sim.systems.network import Call, Network, Server
from crdtsync.devtools.hub_sim.systems.queue import Message, Queue

__all__ = [
    "Application",
    "Backup",
    "Cache",
    "Call",
    "Change",
    "Database",
    "MemoryConnector",
    "Message",
    "Network",
    "Queue",
    "Refused",
    "Server",
]
