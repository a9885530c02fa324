"""Says when the next pass over a flow can begin, and what kind of pass it is."""

from __future__ import annotations

from dataclasses import dataclass

from crdtsync.hub.safety.verification.late_changes import LateChanges
from crdtsync.hub.safety.verification.passes import Job, Pass
from crdtsync.hub.safety.verification.schedule import Purpose, Schedule
from crdtsync.hub.safety.verification.source_pass import SourcePass
from crdtsync.hub.safety.verification.target_pass import TargetPass
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.logs.verifications import Report


@dataclass
class Round:
    """Plans an ordinary pass, and stores its report.  `recovery/rounds.py` extends it."""

    pipeline: Pipeline
    schedule: Schedule

    def is_urgent(self) -> bool:
        """Return whether the flow has a request or an answer, or repairs after those."""
        schedule, question = self.schedule, self.schedule.report.question
        if schedule.request != schedule.report.request or schedule.purpose is Purpose.CONFIRM_AT_FULL_SPEED:
            return True
        if question is None:
            return False
        is_open = self.pipeline.state.rows.get(state.OPEN_CONFLICTS + question.conflict) is not None
        return bool(question.conflict and not is_open) or 0 < question.passes_at <= self.pipeline.clock.time()

    def is_early(self) -> bool:
        return self.schedule.is_backing_off

    def awaits_writes(self, delivery: Delivery) -> bool:
        has_first_copy = self.schedule.flow.inbound or delivery.delivered_until > 0
        return not has_first_copy or queues.depth(self.pipeline.state, queues.outbox(delivery.flow.name)) > 0

    def awaits_offline_logs(self) -> bool:
        return True

    def late_changes(self) -> LateChanges | None:
        return LateChanges.of(self.pipeline, self.schedule.delivery)

    def pass_for(self, job: Job) -> Pass:
        return SourcePass(job) if job.side.flow.inbound else TargetPass(job)

    def needs_confirmation(self, done: Pass) -> bool:
        """Return whether the pass has made repairs, or has left drift that no regular pass would look at again."""
        return done.repairs.has_queued or (done.tally.drift > 0 and not self.schedule.every)

    def is_confirmation(self) -> bool:
        return self.schedule.purpose is not Purpose.REGULAR

    def finish(self, report: Report) -> None:
        """Store the report of a complete pass."""
        self.schedule.store_report(report)

    def give_up(self, report: Report) -> None:
        """Store the report that the connector cannot list the flow's records after all."""
        self.schedule.store_report(report)
