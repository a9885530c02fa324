"""The hub's periodic work: metrics on every node; retention, escalation and replays on the node that merges."""

from __future__ import annotations

import time
from functools import partial

from crdtsync.hub.logs.metrics import Recorder
from crdtsync.hub.pipeline import Pipeline
from crdtsync.hub.upkeep.escalation import Escalator
from crdtsync.hub.upkeep.pieces import remove_unused
from crdtsync.hub.upkeep.references import replay_unblocked
from crdtsync.hub.upkeep.retention import Retainer
from crdtsync.hub.worker import WAKE, Worker

JOIN_SECONDS = 2


class Upkeep:
    def __init__(self, pipeline: Pipeline) -> None:
        self._pipeline, self._recorder = pipeline, Recorder(pipeline.state, pipeline.stats)

    def sample(self) -> None:
        """Called with every heartbeat, on every node."""
        self._recorder.record()

    def flush(self) -> None:
        """Called when the hub stops."""
        self._recorder.record()

    def run(self, worker: Worker) -> None:
        """Runs while this node merges.  Each job has a thread, so that a slow one delays no other."""
        pipeline, config = self._pipeline, self._pipeline.config
        jobs = [Worker(pipeline, "retention", Retainer(pipeline).run)]
        jobs.append(Worker(pipeline, "large values", partial(remove_unused, pipeline)))
        if config.hub.escalation:
            jobs.append(Worker(pipeline, "escalation", Escalator(pipeline).run))
        if any(field.references for entity in config.entities.values() for field in entity.fields.values()):
            jobs.append(Worker(pipeline, "references", partial(replay_unblocked, pipeline)))
        for job in jobs:
            job.start()
        while not worker.stopping:
            worker.error = " ".join(f"{job.name}: {job.error}" for job in jobs if job.error)
            worker.state = "retrying" if worker.error else "running"
            worker.sleep(WAKE)
        for job in jobs:
            job.stop()
        deadline = time.monotonic() + JOIN_SECONDS
        for job in jobs:
            job.join(deadline - time.monotonic())
