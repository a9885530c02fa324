"""The tasks that look at the whole hub, on the node that merges."""

from __future__ import annotations

from functools import cache, partial

import msgspec

from crdtsync.hub.kit.gauges import Gauge
from crdtsync.hub.operations.reading import Row
from crdtsync.hub.operations.status import heartbeats, status
from crdtsync.hub.recovery import reports
from crdtsync.hub.runtime.alerts.causes import Causes
from crdtsync.hub.runtime.alerts.forecasts import forecast
from crdtsync.hub.runtime.alerts.gauges import reported_gauges
from crdtsync.hub.runtime.alerts.sampler import Sampler
from crdtsync.hub.runtime.alerts.sender import Attempt, Sender
from crdtsync.hub.runtime.alerts.unusual import Warnings, unusual_flows
from crdtsync.hub.stages.core.worker import Worker, WorkerContext
from crdtsync.hub.store.logs import trends
from crdtsync.hub.store.logs.alerts import EarlyWarning, load_early_warnings, save_early_warnings
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.lifecycle.alerts import Alert
from crdtsync.hub.tasks.steps import Steps

SAMPLE_SECONDS = 60.0
LOOK_SECONDS = 10.0  # between two readings of the status for notifications
REST_FACTOR = 50  # with very many flows or dead letters, each task takes at most a fiftieth of the time

WARNINGS_MAX = 200  # early warnings that are stored
OF_GAUGES = ("slot/", "disk/", "ids/")  # the prefixes of the keys of the warnings about gauges


class Watcher:
    """One instance lasts as long as the hub, and builds new tasks after each reload."""

    def __init__(self, context: WorkerContext) -> None:
        self._context, self._causes = context, Causes(context.store)
        self._attempts: dict[str, Attempt] = {}

    def workers(self) -> list[Worker]:
        context, receivers = self._context, self._context.config.hub.notify
        if context.config.partition is not None:
            return []
        workers = [Worker(context, "history", _keep_history)]
        if not receivers:
            self._causes.forget_all()
            return workers
        self._causes.start()
        senders = {each.label: Sender(self._causes, each, self._attempts) for each in receivers}
        workers.append(Worker(context, "alerts", partial(self._look, list(senders.values()))))
        return workers + [Worker(context, f"notify/{name}", sender.run) for name, sender in senders.items()]

    def _look(self, senders: list[Sender], worker: Worker) -> Steps[None]:
        began = worker.clock.processor_time()
        found = status(self._context.store)
        self._causes.observe(self._context.config.whole, present_alerts(self._context.store, found), found["flows"])
        for sender in senders:
            sender.looked.set()
        worker.succeeded()
        yield max(LOOK_SECONDS, REST_FACTOR * (worker.clock.processor_time() - began))


def present_alerts(store: State, found: Row) -> list[Alert]:
    """Return the alerts of a status, and one about a recent restore, which may be over before the first look."""
    present = msgspec.convert(found["alerts"], list[Alert])
    return present + reports.about_past_restore(store, present)


def _keep_history(worker: Worker) -> Steps[None]:
    config, store, clock = worker.context.config.whole, worker.context.store, worker.clock
    yield SAMPLE_SECONDS
    sampler, is_first = Sampler(config, store), True
    while not worker.stopping:
        began, gauges, before = (
            clock.processor_time(),
            list(reported_gauges(heartbeats(store))),
            load_early_warnings(store),
        )
        is_new_step = sampler.record(gauges)
        of_flows = {key: each for key, each in before.items() if not key.startswith(OF_GAUGES)}
        if is_new_step or is_first:
            of_flows, is_first = unusual_flows(config, store, of_flows), False
        found = dict(list((_filling_up(store, gauges, before) | of_flows).items())[:WARNINGS_MAX])
        if found != before:
            save_early_warnings(store, found)
        worker.succeeded()
        yield max(SAMPLE_SECONDS, REST_FACTOR * (clock.processor_time() - began))


def _filling_up(store: State, gauges: list[Gauge], before: Warnings) -> Warnings:
    now, found = store.clock.time(), {}
    history = cache(lambda time: trends.load_levels(store, trends.step_of(time)))
    for gauge in gauges:
        earlier = before.get(gauge.key)
        if alert := forecast(gauge, now, history, has_begun=earlier is not None):
            found[gauge.key] = EarlyWarning(alert, earlier.since if earlier else now)
    return found
