"""Replays quarantined events once the record that they refer to has arrived."""

from __future__ import annotations

import logging
from contextlib import closing

from crdtsync.hub.operations.letters import requeue
from crdtsync.hub.operations.reading import is_key
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.stages.core.lock import FairLock
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.store import state
from crdtsync.hub.store.feeds import Changes
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.steps import Signal, Steps

log = logging.getLogger("crdtsync.hub")

INTERVAL = 0.5
REST_FACTOR = 10  # with very many dead letters, searching them takes at most a tenth of the time


def has_references(config: HubConfig) -> bool:
    """Whether an event can be quarantined until a record arrives."""
    has_fields = any(field.references for entity in config.entities.values() for field in entity.fields.values())
    return has_fields or any(flow.movements and flow.movements.receipts for flow in config.flows)


def replay_unblocked(config: HubConfig, store: State, lock: FairLock, worker: Worker) -> Steps[None]:
    changed = Signal()
    with closing(Changes(store, state.DEAD_LETTERS, changed)) as letters:
        is_awaited, seconds = _replay_ready(config, store, lock, worker)
        worker.succeeded()
        while not (is_awaited or worker.stopping or letters.take()):
            yield from worker.rest(changed)
            changed.clear()
    yield seconds


def _replay_ready(config: HubConfig, store: State, lock: FairLock, worker: Worker) -> tuple[bool, float]:
    """Returns whether any letter waits for a record, and the least number of seconds until the next search."""
    began = store.clock.processor_time()
    read = {flow.system for flow in config.flows if flow.inbound}
    waiting = [
        (row["time"], id, row["waits_for"])
        for id, row in store.rows.items(state.DEAD_LETTERS)
        if row["waits_for"] and queues.is_kept(store, row["payload"]) and row["system"] in read
    ]
    ready = [(time, id) for time, id, name in waiting if is_key(name.partition(":")[2]) and name in store.bucket]
    searched = store.clock.processor_time() - began
    for _, id in sorted(ready):
        with lock:
            if worker.stopping:
                break
            if row := store.rows.get(state.DEAD_LETTERS + id):
                requeue(store, row)
    if ready:
        log.info("Quarantined events replayed because their referenced records have arrived: %d", len(ready))
    return bool(waiting), max(INTERVAL, REST_FACTOR * searched)
