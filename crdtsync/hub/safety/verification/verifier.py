"""The task that verifies the flows of one system, one pass at a time."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from contextlib import ExitStack, closing

from msgspec.structs import replace

from crdtsync import errors
from crdtsync.hub.config.ids import is_database
from crdtsync.hub.connectors import connector_class
from crdtsync.hub.kit.catalogue import one_look
from crdtsync.hub.operations import actions
from crdtsync.hub.operations.sides import Side, sides_of
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.recovery.open_gaps import OpenGap, has_unread_cascade, note_gap, open_gap
from crdtsync.hub.recovery.restored_hub import why_writes_wait
from crdtsync.hub.recovery.source import SourceRecovery
from crdtsync.hub.recovery.target import TargetRecovery
from crdtsync.hub.safety.verification.late_changes import LateChanges
from crdtsync.hub.safety.verification.passes import Abandoned, Job, Pass
from crdtsync.hub.safety.verification.schedule import Purpose, Schedule
from crdtsync.hub.safety.verification.source_pass import SourcePass
from crdtsync.hub.safety.verification.tally import Tally
from crdtsync.hub.safety.verification.target_pass import TargetPass
from crdtsync.hub.safety.verification.timing import Timing
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import WAKE, Worker, WorkerContext
from crdtsync.hub.stages.gate import allowances
from crdtsync.hub.stages.inbound.log_waits import LogWait
from crdtsync.hub.stages.inbound.source import Source
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.store import state
from crdtsync.hub.store.feeds import Changes
from crdtsync.hub.store.logs import heartbeats, queues, verifications
from crdtsync.hub.store.logs.stats import CHANGES
from crdtsync.hub.store.logs.verifications import Question, Report
from crdtsync.hub.tasks.activity import Poll
from crdtsync.hub.tasks.budget import Budget, Pace
from crdtsync.hub.tasks.steps import Signal, Steps

log = logging.getLogger("crdtsync.hub")

EVERY_IF_CHEAP, EVERY_OTHERWISE = 30.0, 3600.0  # s from the end of a pass to the next
EPOCH_SECONDS = 2.0  # between the questions to a target whether it has lost its data
QUIET_SECONDS = 3.0  # after which a reload, or a burst of deletions, counts as over
QUIET_WAIT_MAX = 30.0  # s; a table that is written all the time never becomes quiet
RETRY_SECONDS_MAX = 60.0
CONNECTED_SECONDS = 2.0  # for which it keeps its connection for the next pass.  A new one costs more than a small pass
REST_FACTOR = 50  # times as long as the search for the next flow has taken
# While more than MANY_DUE flows are due, regular passes are spaced out, or small tables would use the whole budget.
MANY_DUE = 60
PAUSE_IF_MANY = 0.5  # s between those passes


def _pass_for(job: Job, gap: OpenGap | None) -> Pass:
    if job.side.flow.inbound:
        return SourcePass(job) if gap is None else SourceRecovery(job, gap)
    return TargetPass(job) if gap is None else TargetRecovery(job, gap)


class Verifier:
    def __init__(
        self,
        pipeline: Pipeline,
        context: WorkerContext,
        system: str,
        source: Source,
        deliveries: Mapping[str, Delivery],
        budget: Budget,
    ) -> None:
        self._pipeline, self._store, self._source, self._budget = pipeline, pipeline.state, source, budget
        self._clock, self._system_time = pipeline.clock, Budget()
        routes = [route for route in pipeline.routes.values() if route.flow.system == system]
        is_cheap = connector_class(pipeline.config.systems[system].type).scans_cheaply
        self._schedules = [
            self._schedule_for(side, deliveries, EVERY_IF_CHEAP if is_cheap else EVERY_OTHERWISE)
            for side in sides_of(list(pipeline.routes.values()), system)
            if side.flow.name in source.verified
        ]
        for route in routes:
            if route.flow.name not in source.verified:
                self._forget(route.flow.name)
        self._unusual: list[Schedule] = []  # those that are not routine, which changes only between passes
        self._news = Signal()  # a gap or a request has changed since the last look
        self._has_gap = False  # as of the last look
        self._epochs_due = 0.0
        self._activity = context.activity(system)
        self._is_database = is_database(pipeline.config, system)
        self._epochs_poll = Poll([self._activity])
        self._compared_at = 0.0  # when it last looked for news of the flows that are slowed down
        self.has_flows = bool(self._schedules)
        self.worker = Worker(context, f"verify/{system}", self._run, system)

    def _forget(self, flow: str) -> None:
        """The flow is not verified, but may have been."""
        if (report := self._store.logs.get(state.VERIFIED + flow)) is not None:
            if report["question"] is not None:
                flow_conflicts.lapse(self._store, report["question"]["conflict"], "The flow is no longer verified.")
            self._store.rows.delete(state.GAPS + flow)
            self._store.logs.delete(state.VERIFIED + flow)

    def _schedule_for(self, side: Side, deliveries: Mapping[str, Delivery], default_every: float) -> Schedule:
        flow = side.flow
        report = verifications.begin_report(self._store, flow.name, side.route.fingerprint)
        allowances.drop_lapsed(self._store, flow, side.route.fingerprint)
        every = default_every if flow.verify_every is None else flow.verify_every
        if not every and (report.error or report.drift):  # no pass would ever clear them
            verifications.store_report(self._store, flow.name, report := replace(report, error="", drift=0))
        side.adapted.update(report.adapted)
        if report.has_changed and report.finished is None and flow.inbound and (flow.where or flow.transform):
            with self._pipeline.lock:  # until a pass, no row that leaves the filter is withdrawn
                note_gap(
                    self._store,
                    flow.name,
                    "lost",
                    "The flow has changed, and may select other rows.",
                    is_only_of_table=True,
                )
        delivery = deliveries[side.writer.flow.name] if side.writer else None
        runs = delivery.runs if delivery and flow.outbound else self._source.runs.get(flow.name)
        return Schedule(side, report, every, delivery, runs, self._clock)

    # -- which flow is next

    def _run(self, worker: Worker) -> Steps[None]:
        with (
            closing(Changes(self._store, state.GAPS, self._news)) as gaps,
            closing(Changes(self._store, state.VERIFY_REQUESTS, self._news)) as requests,
        ):
            self._news.set()  # nothing was watched until now
            while not (worker.stopping or worker.is_in_doubt):
                self._watch_epochs(is_idle=True)
                if not self._is_calm:
                    self._news.clear()
                    gaps.take()
                    requests.take()
                    self._look()
                yield from self._verify_next(worker)
                worker.succeeded()
                yield 0

    def _look(self) -> None:
        for schedule, request in self._new_requests():
            schedule.take_request(request)
        with_gap = {key.removeprefix(state.GAPS) for key in self._store.bucket.keys(state.GAPS)}
        self._has_gap = any(each.flow.name in with_gap for each in self._schedules)

    @property
    def _is_calm(self) -> bool:
        """Whether only regular passes can be due."""
        return not (self._news.is_set or self._has_gap or self._unusual)

    def _verify_next(self, worker: Worker) -> Steps[None]:
        now, began = self._clock.time(), self._clock.processor_time()
        self._unusual = [each for each in self._schedules if not each.is_routine]
        self._speed_up_changed_flows()
        due = sorted((each for each in self._schedules if each.is_due(now)), key=lambda each: each.due)
        urgent = None if self._is_calm else self._most_urgent()
        if (chosen := urgent or next(filter(self._is_ready, due), None)) is None:
            is_unneeded = due or min(each.due for each in self._schedules) > now + CONNECTED_SECONDS
            if is_unneeded and not self._watches_first_copy():
                worker.disconnect()
            yield max(WAKE, REST_FACTOR * (self._clock.processor_time() - began))
            if self._is_calm and not worker.failures:
                yield from worker.rest(self._news, seconds=self._seconds_until_due())
        else:
            yield from self._verify(chosen)
            if urgent is None and len(due) > MANY_DUE:
                yield PAUSE_IF_MANY

    def _news_of(self, schedule: Schedule) -> object:
        """Return a value that changes with the flow's records, with a migration and with an outage."""
        outcomes = ((route.flow.name, *outcome) for route in schedule.side.routes for outcome in CHANGES)
        return self._pipeline.stats.sum_of(outcomes), self._activity.migrations, self._activity.is_watched

    def _speed_up_changed_flows(self) -> None:
        if self._clock.monotonic() >= self._compared_at + EPOCH_SECONDS:
            self._compared_at = self._clock.monotonic()
            for schedule in self._schedules:
                if schedule.is_slowed and schedule.news != self._news_of(schedule):
                    schedule.speed_up()

    def _choose_pause(self, schedule: Schedule, *, is_clean: bool) -> None:
        """A `verify_every` in the file is kept to.  A site slows down for any database, since its reports travel."""
        is_calm = self._activity.is_watched or (self._is_database and heartbeats.is_resting(self._store))
        if is_clean and schedule.flow.verify_every is None and is_calm:
            schedule.slow_down(self._news_of(schedule))
        else:
            schedule.speed_up()

    def _watches_first_copy(self) -> bool:
        """Then it stays connected, since a new connection for each question about the epochs would slow the copy."""
        deliveries = (each.delivery for each in self._schedules if not each.flow.inbound)
        return any(each is not None and each.first_copy.is_copying for each in deliveries)

    def _seconds_until_due(self) -> float:
        """Until the next regular pass, or the next question to a target whether it has lost its data."""
        seconds = min(each.due for each in self._schedules) - self._clock.time()
        if all(each.flow.inbound for each in self._schedules):
            return seconds
        return min(seconds, self._epochs_due - self._clock.monotonic())

    def _new_requests(self) -> list[tuple[Schedule, str]]:
        requests = dict(self._store.rows.items(state.VERIFY_REQUESTS))
        found = ((each, requests.get(each.flow.name)) for each in (self._schedules if requests else ()))
        return [(each, request) for each, request in found if request is not None and request != each.request]

    def _most_urgent(self) -> Schedule | None:
        with_gap = {key.removeprefix(state.GAPS) for key in self._store.bucket.keys(state.GAPS)}
        candidates = self._schedules if with_gap else self._unusual
        unusual = (each for each in candidates if each.flow.name in with_gap or not each.is_routine)
        return next((each for each in unusual if self._is_urgent(each) and self._is_ready(each)), None)

    def _is_urgent(self, schedule: Schedule) -> bool:
        """Whether the flow has a gap that no pass has seen, a request or an answer, or repairs after those."""
        if schedule.request != schedule.report.request:
            return True
        gap, question = open_gap(self._store, schedule.flow.name), schedule.report.question
        if gap is not None and (question is None or question.gap != gap.id):
            return self._has_calmed_down(schedule, gap)
        conflict = question.conflict if question is not None else ""
        is_answered = bool(conflict) and self._store.rows.get(state.OPEN_CONFLICTS + conflict) is None
        has_waited = question is not None and 0 < question.passes_at <= self._clock.time()
        if is_answered or has_waited or schedule.purpose is Purpose.CONFIRM_AT_FULL_SPEED:
            return True
        return gap is not None and self._may_be_reloaded(schedule, gap)

    def _may_be_reloaded(self, schedule: Schedule, gap: OpenGap) -> bool:
        """Whether rows have come since a question about an emptied table.  The looks get rarer as that ages."""
        if not (gap.is_reload or "held" in gap.kinds) or (finished := schedule.report.finished) is None:
            return False
        since_pass, quiet = self._clock.time() - finished, self._source.gaps.quiet_for(schedule.flow)
        return QUIET_SECONDS <= quiet < since_pass and since_pass > (finished - gap.since) / 2

    def _has_calmed_down(self, schedule: Schedule, gap: OpenGap) -> bool:
        """What is missing in the middle of a reload, or of a burst of deletions, is not what will be missing."""
        if not {"emptied", "held"}.intersection(gap.kinds) or schedule.seconds_since(gap.id) >= QUIET_WAIT_MAX:
            return True
        return self._source.gaps.quiet_for(schedule.flow) >= QUIET_SECONDS

    def _is_ready(self, schedule: Schedule) -> bool:
        flow, delivery = schedule.flow, schedule.delivery
        if schedule.is_backing_off or not self._is_running(schedule):
            return False
        gap = open_gap(self._store, flow.name)
        if gap is not None and not self._has_calmed_down(schedule, gap):
            return False
        if self._source.gaps.awaits_other_answers(schedule.side.route):
            return False
        if delivery is None or schedule.side.writer is None:
            return True
        if why_writes_wait(
            self._pipeline, self.worker.context.witnesses, schedule.side.writer.flow, to_repair=not flow.inbound
        ):
            return flow.inbound  # the writes wait for the passes over the sources
        if flow.inbound and self._source.gaps.holds_writes(schedule.side.route):
            return True  # the deliveries wait for this pass
        if not flow.inbound and gap is not None and gap.kinds == ["cascaded"] and delivery.delivered_until < gap.since:
            return False  # the write that sets off the copy's cascade may be under way
        has_first_copy = flow.inbound or delivery.delivered_until > 0
        return has_first_copy and not queues.depth(self._store, queues.outbox(schedule.side.writer.flow.name))

    def _is_running(self, schedule: Schedule) -> bool:
        if any(self._store.is_paused(route.flow.name) for route in schedule.side.routes):
            return False
        return not schedule.flow.inbound or self._source.is_following(schedule.flow)

    # -- targets that lose their data

    def _watch_epochs(self, *, is_idle: bool) -> None:
        """In the middle of a pass, a failure is the pass's."""
        if self._clock.monotonic() < self._epochs_due:
            return
        if self._epochs_poll.take():
            targets = (each for each in self._schedules if not each.flow.inbound and self._is_running(each))
            self._ask_for_epochs([each for each in targets if each.take_epoch_turn()], is_idle=is_idle)
        self._epochs_due = self._clock.monotonic() + EPOCH_SECONDS

    def _ask_for_epochs(self, schedules: list[Schedule], *, is_idle: bool) -> None:
        with ExitStack() as look:  # in which a server answers for all its tables at once
            connector = None
            for schedule in schedules:
                try:
                    if connector is None:
                        connector = self.worker.connector
                        look.enter_context(one_look(connector.catalogue() if connector.can("catalogue") else None))
                    if connector.can("data_epoch"):
                        self._note_epoch(schedule, connector.data_epoch(schedule.flow))
                except NotImplementedError:
                    continue
                except errors.Closed:
                    raise
                except Exception:
                    self._epochs_poll.repeat()
                    look.close()
                    connector = None
                    if is_idle:
                        self.worker.disconnect()
                        schedule.advance()  # a pass reports the failure

    def _note_epoch(self, schedule: Schedule, epoch: str) -> None:
        flow, known = schedule.flow, schedule.report.epoch
        if known not in (None, epoch):
            reason = f"{flow.system} may have lost its data: it was restarted, emptied or replaced."
            log.warning("%s is verified at once. %s", flow.name, reason)
            with self._pipeline.lock:
                note_gap(self._store, flow.name, "lost", reason)
            schedule.stop_backing_off()  # passes may have failed while the system was down
        if known != epoch:
            self._store_report(schedule, replace(schedule.report, epoch=epoch))

    # -- a pass

    def _verify(self, schedule: Schedule) -> Steps[None]:
        flow, is_urgent = schedule.flow, self._is_urgent(schedule)
        gap = open_gap(self._store, flow.name)

        def go_on() -> None:
            self._watch_epochs(is_idle=False)
            if self.worker.stopping or not self._is_running(schedule):
                raise Abandoned
            if open_gap(self._store, flow.name) != gap:
                raise Abandoned
            if not (is_urgent or self._is_calm) and (self._most_urgent() or self._new_requests()):
                raise Abandoned

        pace = None if is_urgent else Pace(self._budget, self._clock, self._system_time)
        others = (each for each in self._pipeline.config.flows_about(flow.entity) if each.system != flow.system)
        routes = (self._pipeline.routes[each.name] for each in others)
        is_migration = gap is not None and gap.is_migration  # it may have a pass for every table, and holds the writes
        rivals = LogWait(self._pipeline, self.worker.context.progress, routes, awaits_offline=not is_migration)
        timing = Timing(self.worker, flow, self._source, schedule.delivery, rivals, go_on, pace)
        late = LateChanges.of(self._pipeline, schedule.delivery) if gap is None else None  # a gap may hold the writes
        try:
            connector, memory, report = self.worker.connector, schedule.memory, schedule.report
            job = Job(self._pipeline, schedule.side, self._source, connector, timing, memory, report, late)
            current = _pass_for(job, gap)
            question = yield from current.run()
            current.retry_refused_writes()
            drift_would_stay = current.tally.drift > 0 and not schedule.every
            may_have_left_rows = gap is not None and gap.loaded_at > 0  # that were loaded during the pass
            to_confirm = (current.repairs.has_queued or drift_would_stay or may_have_left_rows) and question is None
            schedule.after_pass(to_confirm=to_confirm, was_urgent=is_urgent, had_gap=gap is not None)
            self._choose_pause(schedule, is_clean=not (is_urgent or to_confirm or question or current.tally.different))
            self._finish(schedule, current.tally, question, gap)
        except Abandoned:
            self.worker.disconnect()  # it may be in the middle of a scan
        except errors.Closed:
            raise
        except NotImplementedError as error:
            self._do_without(schedule, gap, str(error) or f"{flow.system} cannot list this flow's records.")
        except Exception as error:
            self.worker.disconnect()
            self._note_failure(schedule, self.worker.message_for(error))
        finally:
            if late is not None:
                late.close()

    def _finish(self, schedule: Schedule, tally: Tally, question: Question | None, gap: OpenGap | None) -> None:
        flow, before = schedule.flow, schedule.report
        if tally.repaired:
            log.warning("%s: verification repairs records that differed: %d", flow.name, tally.repaired)
        report = replace(
            before,
            has_changed=before.has_changed and (tally.drift > 0 or question is not None),
            finished=self._clock.time(),
            records=tally.records,
            different=tally.different,
            drift=tally.drift,
            foreign=tally.foreign,
            example=tally.example,
            repaired=before.repaired + tally.repaired,
            adapted=sorted(schedule.side.adapted),
            question=question,
            reload_pause=max(before.reload_pause, tally.reload_pause),
            error="",
            unlisted="",
        )
        if gap is not None and gap.hides_edits and question is None:
            report.recovered = self._clock.time()
        if gap is not None and gap.may_have_older_schema:
            report.replaced = self._clock.time()
        self._store_report(schedule, report)
        if question is None:
            self._close(flow, gap, was_asked=before.question is not None)
        if report.request != schedule.request and schedule.purpose is not Purpose.CONFIRM_AT_FULL_SPEED:
            self._store_report(schedule, replace(report, request=schedule.request))

    def _close(self, flow: Flow, gap: OpenGap | None, *, was_asked: bool = False) -> None:
        """Unless a further gap has come since."""
        with self._pipeline.lock:
            if gap is not None and open_gap(self._store, flow.name) == gap:
                if has_unread_cascade(self._store, [flow]):
                    self._pass_on_cascade(flow)
                self._store.rows.delete(state.GAPS + flow.name)
                self._source.gaps.stop_watching(flow)
        if gap is not None:
            self._source.gaps.release_brake(flow, was_asked=was_asked)

    def _pass_on_cascade(self, source: Flow) -> None:
        """Have the one-way copies verified, since no delivery deletes the rows that their own cascades have made."""
        config = self._pipeline.config
        for route in self._pipeline.routes.values():
            flow = route.flow
            is_copy = flow.entity == source.entity and flow.outbound and not route.two_way
            if not (is_copy and is_database(config, flow.system)):
                continue
            if verifications.load_report(self._store, flow.name, route.fingerprint) is not None:  # it is verified
                reason = f"A foreign key may have changed rows of {flow.resource}, as in {source.system}."
                note_gap(self._store, flow.name, "cascaded", reason, is_only_of_table=True)

    def _note_failure(self, schedule: Schedule, message: str) -> None:
        if self.worker.stopping:
            return
        if message != schedule.report.error:
            log.warning("%s cannot be verified: %s", schedule.flow.name, message)
        self._store_report(schedule, replace(schedule.report, error=message, request=schedule.request))
        is_cheap = connector_class(self._pipeline.config.systems[schedule.flow.system].type).scans_cheaply
        schedule.after_failure(RETRY_SECONDS_MAX if is_cheap else EVERY_OTHERWISE)

    def _do_without(self, schedule: Schedule, gap: OpenGap | None, reason: str) -> None:
        """The connector cannot list this flow's records after all.  A target that has lost data gets all of them."""
        flow = schedule.flow
        if gap is not None and not flow.inbound and flow.repair and flow.backfill:
            actions.backfill(self._store, flow.name, "out")
        elif gap is not None:
            flow_conflicts.open_about_gap(self._store, flow, gap.reason)
        report = replace(schedule.report, unlisted=reason, error="", drift=0, question=None, request=schedule.request)
        self._store_report(schedule, report)
        self._close(flow, gap)
        schedule.after_pass(to_confirm=False, was_urgent=False, had_gap=False)

    def _store_report(self, schedule: Schedule, report: Report) -> None:
        verifications.store_report(self._store, schedule.flow.name, report)
        schedule.report = report
