"""Replays quarantined events once the record that they refer to has arrived."""

from __future__ import annotations

import logging

from crdtsync.hub.operations.letters import requeue
from crdtsync.hub.operations.reading import is_key
from crdtsync.hub.runtime.tasks.steps import Steps
from crdtsync.hub.runtime.tasks.worker import Worker
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.stages.core.lock import FairLock
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.state import State

log = logging.getLogger("crdtsync.hub")

INTERVAL = 0.5
REST_FACTOR = 10  # with very many dead letters, searching them takes at most a tenth of the time


def replay_unblocked(config: HubConfig, store: State, lock: FairLock, worker: Worker) -> Steps[None]:
    began = store.clock.processor_time()
    read = {flow.system for flow in config.flows if flow.inbound}
    ready = [
        (row["time"], id)
        for id, row in store.rows.items(state.DEAD_LETTERS)
        if row["waits_for"] and queues.is_kept(store, row["payload"]) and row["system"] in read
        if is_key(row["waits_for"].partition(":")[2]) and row["waits_for"] in store.bucket
    ]
    searched = store.clock.processor_time() - began
    for _, id in sorted(ready):
        with lock:
            if worker.stopping:
                return
            if row := store.rows.get(state.DEAD_LETTERS + id):
                requeue(store, row)
    if ready:
        log.info("Quarantined events replayed because their referenced records have arrived: %d", len(ready))
    worker.succeeded()
    yield max(INTERVAL, REST_FACTOR * searched)
