"""The task that looks at the whole hub, on the node that merges."""

from __future__ import annotations

from crdtsync.hub.operations.status import heartbeats, status
from crdtsync.hub.runtime.alerts.gauges import reported_gauges
from crdtsync.hub.runtime.alerts.sampler import Sampler
from crdtsync.hub.runtime.tasks.steps import Steps
from crdtsync.hub.runtime.tasks.worker import Worker, WorkerContext

SAMPLE_SECONDS = 60.0
REST_FACTOR = 50  # with very many flows or dead letters, the looks take at most a fiftieth of the time


def alert_workers(context: WorkerContext) -> list[Worker]:
    return [] if context.config.partition is not None else [Worker(context, "watcher", _watch)]


def _watch(worker: Worker) -> Steps[None]:
    store, clock = worker.context.store, worker.clock
    yield SAMPLE_SECONDS
    sampler = Sampler(worker.context.config.whole, store)
    while not worker.stopping:
        began = clock.processor_time()
        sampler.record(status(store)["flows"], reported_gauges(heartbeats(store)))
        worker.succeeded()
        yield max(SAMPLE_SECONDS, REST_FACTOR * (clock.processor_time() - began))
