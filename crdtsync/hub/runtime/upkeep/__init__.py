"""The hub's periodic work: metrics on every node; retention, escalation and replays on the node that merges."""

from __future__ import annotations

from functools import partial

from crdtsync.hub.runtime.duplicates.task import Duplicates, is_needed
from crdtsync.hub.runtime.upkeep.escalation import Escalator
from crdtsync.hub.runtime.upkeep.pieces import remove_unused
from crdtsync.hub.runtime.upkeep.references import has_references, replay_unblocked
from crdtsync.hub.runtime.upkeep.retention import Retainer
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import Job, Worker, WorkerContext
from crdtsync.hub.store.logs.metrics import Recorder


class Upkeep:
    def __init__(self, pipeline: Pipeline) -> None:
        self._pipeline, self._recorder = pipeline, Recorder(pipeline.state, pipeline.stats)

    def sample(self) -> None:
        """Called with every heartbeat, on every node."""
        self._recorder.record()

    def flush(self) -> None:
        """Called when the hub stops."""
        self._recorder.record()

    def workers(self, context: WorkerContext) -> list[Worker]:
        """Return the merging node's workers.  Escalation waits for other machines, so it has a lane of its own."""
        pipeline, config = self._pipeline, self._pipeline.config
        jobs: dict[str, Job] = {"retention": Retainer(pipeline).run, "large values": partial(remove_unused, pipeline)}
        if has_references(config):
            jobs["references"] = partial(replay_unblocked, config, pipeline.state, pipeline.lock)
        if is_needed(pipeline):
            jobs["duplicates"] = Duplicates(pipeline).run
        workers = [Worker(context, name, job, lane="upkeep") for name, job in jobs.items()]
        if config.hub.escalation:
            workers.append(Worker(context, "escalation", Escalator(config, pipeline.state, pipeline.lock).run))
        return workers
