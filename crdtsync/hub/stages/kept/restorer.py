"""The task that carries out the jobs of one system.  It connects only while there are any."""

from __future__ import annotations

import logging
from contextlib import closing

from msgspec.structs import replace

from crdtsync.hub.config.checks import connector_can
from crdtsync.hub.recovery.restored_hub import why_writes_wait
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import Worker, WorkerContext
from crdtsync.hub.stages.kept import jobs, pages
from crdtsync.hub.stages.kept.attempt import Attempt
from crdtsync.hub.stages.kept.jobs import Job, Outcome
from crdtsync.hub.stages.kept.pages import Page
from crdtsync.hub.stages.kept.records import writers_by_table
from crdtsync.hub.store.feeds import Changes
from crdtsync.hub.store.logs import undo_log
from crdtsync.hub.store.logs.undo_log import Skipped
from crdtsync.hub.tasks.steps import Steps

log = logging.getLogger("crdtsync.hub")

BUSY_SECONDS = 0.1  # between two looks at the jobs that wait
PATIENCE_SECONDS = 30  # for which a job leaves a restored record to a flow that runs


def restorers(pipeline: Pipeline, context: WorkerContext, system: str) -> list[Worker]:
    """One, if the system can take rows back.  Its flows may have been turned round since they destroyed them."""
    is_needed = pipeline.config.whole.flows_of(system) and connector_can(pipeline.config, system, "put_back")
    return [Restorer(pipeline, context, system).worker] if is_needed else []


class Restorer:
    """It goes back in time, so a parent, which is deleted last, comes back first."""

    def __init__(self, pipeline: Pipeline, context: WorkerContext, system: str) -> None:
        self._pipeline, self._store, self._system = pipeline, pipeline.state, system
        self._waiting_since: dict[Job, float] = {}
        self._put_off: set[Job] = set()  # until the others are done, which may bring a row that they lack
        self.worker = Worker(context, f"put-back/{system}", self._run, system, lane=f"care/{system}")

    def _run(self, worker: Worker) -> Steps[None]:
        waiting = sorted(jobs.waiting(self._store, self._system), key=lambda job: job.page.stamp, reverse=True)
        for undo in dict.fromkeys(job.undo for job in waiting):
            self._advance([job for job in waiting if job.undo == undo])
        if not waiting:
            worker.disconnect()
            self._waiting_since, self._put_off = {}, set()
        worker.succeeded()
        if waiting:
            yield BUSY_SECONDS
        else:
            yield from self._await_jobs(worker)

    def _await_jobs(self, worker: Worker) -> Steps[None]:
        store = self._store
        with closing(Changes(store, jobs.JOBS + jobs.system_id(self._system), worker.woken, store.log_name)):
            if not any(jobs.waiting(store, self._system)):
                yield from worker.rest()

    def _advance(self, waiting: list[Job]) -> None:
        """The jobs of one undo.  Those of one table keep their order."""
        first = [job for job in waiting if job not in self._put_off]
        blocked: set[str] = set()
        for job in first or waiting:
            if self.worker.stopping or job.page.table in blocked:
                continue
            if not self._carry_out(job, may_put_off=bool(first) and len(waiting) > 1):
                blocked.add(job.page.table)

    def _carry_out(self, job: Job, *, may_put_off: bool) -> bool:
        """False if it has to wait."""
        store, request = self._store, undo_log.request(self._store, job.undo)
        if request is None or undo_log.outcome(store, job.undo).parts < request.parts:
            return False  # the records come first
        keys, page = jobs.keys_of(store, job), pages.load(store, job.page)
        if page is None:
            return self._give_up(job, "", keys, f"its kept row of {self._system} has expired")
        if (flow := self._flow_of(job, page)) is None:
            reason = f"no flow writes {page.table} in {self._system}, which has local ids; put that flow back first"
            return self._give_up(job, page.entity, keys, reason)
        if self._store.is_paused(flow.name) or why_writes_wait(self._pipeline, self.worker.context.witnesses, flow):
            self._waiting_since.pop(job, None)
            return False
        connector = self.worker.connector
        if connector.can("catalogue") and connector.catalogue().table(flow.resource) is None:
            return self._give_up(job, page.entity, keys, f"{self._system} has no table {flow.resource} any more")
        now = self._pipeline.clock.monotonic()
        is_patient = now < self._waiting_since.setdefault(job, now) + PATIENCE_SECONDS
        attempt = Attempt(self._pipeline, connector, flow, job, page, is_patient=is_patient)
        try:
            attempt.run(keys)
        except (ValueError, NotImplementedError) as error:
            return self._give_up(job, page.entity, keys, f"in {self._system}: {self.worker.message_for(error)}")
        if attempt.waits:
            return False
        if attempt.is_curable and may_put_off:
            self._put_off.add(job)
            return True
        pages.note_returned(store, job.page, attempt.returned)
        self._finish(job, page.table, attempt.outcome)
        return True

    def _flow_of(self, job: Job, page: Page) -> Flow | None:
        """The flow may have been corrected to name another table or key, which is often why its rows are wanted."""
        if (route := writers_by_table(self._pipeline.routes, self._system).get(job.page.table)) is not None:
            return route.flow
        if page.has_local_ids:
            return None
        flows = self._pipeline.config.flows_of(self._system)
        like = max(flows, key=lambda flow: (flow.entity == page.entity, flow.outbound))
        like = replace(like, first_names={}, renamed={})
        return replace(like, entity=page.entity, resource=page.resource, key=page.key_paths, map={}, movements=None)

    def _give_up(self, job: Job, entity: str, keys: set[str], reason: str) -> bool:
        outcome = Outcome()
        for key in sorted(keys):
            outcome.skip(Skipped(entity, key, "", reason))
        self._finish(job, entity, outcome)
        return True

    def _finish(self, job: Job, table: str, outcome: Outcome) -> None:
        jobs.finish(self._store, job, outcome)
        if outcome.rows:
            text = "%s has put back %d rows of %s in %s, and %d of their cascades"
            log.info(text, job.undo, outcome.rows, table, self._system, outcome.cascaded)
        if outcome.skipped:
            text = "%s has not put everything back in %s. Left alone: %d, the first because: %s"
            log.warning(text, job.undo, self._system, outcome.skipped, outcome.listed[0].reason)
