"""Has a flow with a gap compared as soon as that is of use, and closes the gap afterwards."""

from __future__ import annotations

from dataclasses import dataclass, field

from crdtsync.hub.operations import actions
from crdtsync.hub.operations.previews import has_nothing_at_stake
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.recovery.belonging import roots_of
from crdtsync.hub.recovery.cascades import pass_on_cascade
from crdtsync.hub.recovery.comparing import Comparing
from crdtsync.hub.recovery.gaps import Gaps
from crdtsync.hub.recovery.lost_time import OUTDATED
from crdtsync.hub.recovery.observer import is_observed
from crdtsync.hub.recovery.open_gaps import OpenGap, drop_gap, note_comparison, note_lacking_updates, open_gap
from crdtsync.hub.recovery.source import SourceRecovery
from crdtsync.hub.recovery.target import TargetRecovery
from crdtsync.hub.rules.presence import is_away
from crdtsync.hub.safety.verification.passes import Job, Pass
from crdtsync.hub.safety.verification.rounds import Round
from crdtsync.hub.safety.verification.schedule import Schedule
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.store import state
from crdtsync.hub.store.feeds import Changes
from crdtsync.hub.store.logs.delivery_numbers import StoredNumbers
from crdtsync.hub.store.logs.verifications import Report
from crdtsync.hub.tasks.steps import Signal

QUIET_SECONDS = 3.0  # after which a reload, or a burst of deletions, counts as over
QUIET_WAIT_MAX = 30.0  # s; a table that is written all the time never becomes quiet


@dataclass
class RecoveryRound(Round):
    """Stands in for the ordinary round while a flow has this gap."""

    gap: OpenGap
    gaps: Gaps
    seen: dict[str, tuple[str, float]]  # by flow, the id of its gap and when a pass first waited for that
    upheld: set[str]  # the flows whose last pass has left a question open although its preview was empty
    _began_without_stakes: bool = field(default=False, init=False, compare=False)

    def is_urgent(self) -> bool:
        """A gap that no pass has seen is urgent too."""
        report = self.schedule.report
        is_seen = report.question is not None and report.question.gap == self.gap.id and not self._is_observed
        if self.schedule.request == report.request and not is_seen:
            return self._has_calmed_down()
        return super().is_urgent() or self._may_be_reloaded() or self._may_be_settled()

    @property
    def _is_observed(self) -> bool:
        return self.schedule.flow.inbound and is_observed(self.schedule.side.route, self.gap)

    def _may_be_settled(self) -> bool:
        """Return whether a pass may close the question.  Only that can tell, since a preview lists just some rows."""
        return self.schedule.flow.name not in self.upheld and self._has_nothing_at_stake()

    def _has_nothing_at_stake(self) -> bool:
        store, question, route = self.pipeline.state, self.schedule.report.question, self.schedule.side.route
        row = store.rows.get(state.OPEN_CONFLICTS + question.conflict) if question else None
        return row is not None and has_nothing_at_stake(store, row, route.link_prefix if route.two_way else "")

    def _may_be_reloaded(self) -> bool:
        """Return whether rows have come since a question about an emptied table.  The looks get rarer as that ages."""
        if not (self.gap.is_reload or "held" in self.gap.kinds) or (finished := self.schedule.report.finished) is None:
            return False
        since_pass, quiet = self.pipeline.clock.time() - finished, self.gaps.quiet_for(self.schedule.flow)
        return QUIET_SECONDS <= quiet < since_pass and since_pass > (finished - self.gap.since) / 2

    def _has_calmed_down(self) -> bool:
        """What is missing in the middle of a reload, or of a burst of deletions, is not what will be missing."""
        is_refilled = self.gap.kinds == ["emptied"] and not self.gap.is_reload  # by the same transaction
        if is_refilled or not {"emptied", "held"}.intersection(self.gap.kinds):
            return True
        flow, now = self.schedule.flow, self.pipeline.clock.monotonic()
        if flow.name not in self.seen or self.seen[flow.name][0] != self.gap.id:
            self.seen[flow.name] = self.gap.id, now
        return now - self.seen[flow.name][1] >= QUIET_WAIT_MAX or self.gaps.quiet_for(flow) >= QUIET_SECONDS

    def is_early(self) -> bool:
        is_awaiting = self.gaps.awaits_other_answers(self.schedule.side.route) or self._awaits_shop()
        return super().is_early() or not self._has_calmed_down() or is_awaiting or self._awaits_roots()

    def _awaits_roots(self) -> bool:
        """A branch's rows with the condition's columns say which others it should have, so they are compared first."""
        if not (self._is_observed and self.gap.lacks_base):
            return False
        pipeline, system = self.pipeline, self.schedule.flow.system
        roots = roots_of(pipeline, system, self.schedule.flow.entity)
        readers = (flow for flow in pipeline.config.flows_of(system) if flow.inbound and flow.entity in roots)
        return any(is_observed(pipeline.routes[flow.name], open_gap(pipeline.state, flow.name)) for flow in readers)

    def _awaits_shop(self) -> bool:
        """A shop's changes may be forgotten deliveries, so the rows are compared with records that have them."""
        config, store, routes = self.pipeline.config, self.pipeline.state, self.pipeline.routes
        flows = config.flows_about(self.schedule.flow.entity)
        unread = (flow for flow in flows if store.rows.get(OUTDATED + flow.name))
        shops = (flow.system for flow in unread if not routes[flow.name].exact)
        return self._is_observed and not all(is_away(config, store, shop) for shop in shops)

    def awaits_writes(self, delivery: Delivery) -> bool:
        if self.schedule.flow.inbound:  # the deliveries may be waiting for this pass
            return not self.gaps.holds_writes(self.schedule.side.route) and super().awaits_writes(delivery)
        may_set_off_cascade = self.gap.kinds == ["cascaded"] and delivery.delivered_until < self.gap.since
        return may_set_off_cascade or super().awaits_writes(delivery)

    def awaits_offline_logs(self) -> bool:
        return not self.gap.is_migration  # which may have a pass for every table, and holds the writes

    def late_changes(self) -> None:
        """The gap may hold the writes, so the pass waits for none."""

    def pass_for(self, job: Job) -> Pass:
        if self._is_observed:
            return Comparing(job, self.gap)
        self._began_without_stakes = self._has_nothing_at_stake()
        return SourceRecovery(job, self.gap) if job.side.flow.inbound else TargetRecovery(job, self.gap)

    def needs_confirmation(self, done: Pass) -> bool:
        may_miss_rows = self.gap.loaded_at > 0 or bool(self.gap.former_keys)  # that have changed during the pass
        return super().needs_confirmation(done) or may_miss_rows

    def is_confirmation(self) -> bool:
        return False

    def finish(self, report: Report) -> None:
        was_asked = self.schedule.report.question is not None
        if self.gap.hides_edits and report.question is None:
            report.recovered = self.pipeline.clock.time()
        if self.gap.may_have_older_schema:
            report.replaced = self.pipeline.clock.time()
        super().finish(report)
        self.upheld.discard(self.schedule.flow.name)
        if self._began_without_stakes and self._has_nothing_at_stake():  # or one pass would follow another
            self.upheld.add(self.schedule.flow.name)
        if report.question is None:
            self._close(was_asked=was_asked)

    def give_up(self, report: Report) -> None:
        """A target that has lost data gets all records again.  Otherwise a person has to take note of the loss."""
        flow = self.schedule.flow
        if not flow.inbound and flow.repair and flow.backfill:
            actions.backfill(self.pipeline.state, flow.name, "out")
        else:
            flow_conflicts.open_about_gap(self.pipeline.state, flow, self.gap.reason)
        super().give_up(report)
        self._close(was_asked=False)

    def _close(self, *, was_asked: bool) -> None:
        """Remove the gap, unless a further one has come since."""
        pipeline, flow = self.pipeline, self.schedule.flow
        with pipeline.lock:
            if (gap := open_gap(pipeline.state, flow.name)) is not None and gap.lacks_updates:
                note_lacking_updates(pipeline.state, flow.name, are_lacking=False)  # another pass finds them
            elif gap == self.gap:
                pass_on_cascade(pipeline.config, pipeline.state, pipeline.routes.values(), flow)
                if self._is_observed:
                    note_comparison(pipeline.state, flow.name, self.gap)
                    if writer := self.schedule.side.writer:  # the links now show what became of its last delivery
                        StoredNumbers(pipeline.state, flow.system).note_sending(writer.flow.name, lacks_results=False)
                drop_gap(pipeline.state, flow.name)
                self.gaps.stop_watching(flow)
        self.gaps.release_brake(flow, was_asked=was_asked)


class Rounds:
    """Chooses the rounds for the verifier of one system.  Without a recovery, they are the ordinary ones."""

    def __init__(self, pipeline: Pipeline, gaps: Gaps) -> None:
        self._pipeline, self._store, self._gaps = pipeline, pipeline.state, gaps
        self._seen: dict[str, tuple[str, float]] = {}
        self._upheld: set[str] = set()

    def of(self, schedule: Schedule) -> Round:
        """Return the flow's next round.  A pass is outdated once its own round is no longer equal to that."""
        if (gap := open_gap(self._store, schedule.flow.name)) is None:
            return Round(self._pipeline, schedule)
        return RecoveryRound(self._pipeline, schedule, gap, self._gaps, self._seen, self._upheld)

    def unusual(self, schedules: list[Schedule]) -> list[Schedule]:
        """Return those whose rounds may be urgent."""
        with_gap = {key.removeprefix(state.GAPS) for key in self._store.bucket.keys(state.GAPS)}
        return [each for each in schedules if each.flow.name in with_gap or not each.is_routine]

    def watch(self, signal: Signal) -> Changes:
        """Set a signal whenever a round is replaced."""
        return Changes(self._store, state.GAPS, signal)
