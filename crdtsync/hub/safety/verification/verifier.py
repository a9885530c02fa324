"""Verifies the flows of one system, one pass at a time."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from contextlib import ExitStack, closing

from msgspec.structs import replace

from crdtsync import errors
from crdtsync.hub.config.ids import is_database
from crdtsync.hub.connectors import connector_class
from crdtsync.hub.kit.catalogue import one_look
from crdtsync.hub.operations.sides import Side, sides_of
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.recovery.open_gaps import drop_gap, note_gap
from crdtsync.hub.recovery.restored_hub import why_writes_wait
from crdtsync.hub.recovery.rounds import Rounds
from crdtsync.hub.safety.verification.passes import Abandoned, Job
from crdtsync.hub.safety.verification.rounds import Round
from crdtsync.hub.safety.verification.schedule import Purpose, Schedule
from crdtsync.hub.safety.verification.tally import Tally
from crdtsync.hub.safety.verification.timing import Timing
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import WAKE, Worker, WorkerContext
from crdtsync.hub.stages.inbound.log_waits import LogWait
from crdtsync.hub.stages.inbound.source import Source
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.store import state
from crdtsync.hub.store.feeds import Changes
from crdtsync.hub.store.logs import allowances, heartbeats, verifications
from crdtsync.hub.store.logs.stats import CHANGES
from crdtsync.hub.store.logs.verifications import Question
from crdtsync.hub.tasks.activity import Poll
from crdtsync.hub.tasks.budget import Budget, Pace
from crdtsync.hub.tasks.steps import Signal, Steps

log = logging.getLogger("crdtsync.hub")

EVERY_IF_CHEAP, EVERY_OTHERWISE = 30.0, 3600.0  # s from the end of a pass to the next
EPOCH_SECONDS = 2.0  # between the questions to a target whether it has lost its data
RETRY_SECONDS_MAX = 60.0
CONNECTED_SECONDS = 2.0  # for which it keeps its connection for the next pass.  A new one costs more than a small pass
REST_FACTOR = 50  # times as long as the search for the next flow has taken
# While more than MANY_DUE flows are due, regular passes are spaced out, or small tables would use the whole budget.
MANY_DUE = 60
PAUSE_IF_MANY = 0.5  # s between those passes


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
        self._unusual: list[Schedule] = []  # those that may be urgent, as of the last choice of a flow
        self._rounds = Rounds(pipeline, source.gaps)
        self._news = Signal()  # a round or a request has changed since the last look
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
            drop_gap(self._store, flow)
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
        return Schedule(side, report, every, delivery, runs, self._store)

    # -- which flow is next

    def _run(self, worker: Worker) -> Steps[None]:
        with (
            closing(self._rounds.watch(self._news)) as rounds,
            closing(Changes(self._store, state.VERIFY_REQUESTS, self._news)) as requests,
        ):
            self._news.set()  # nothing was watched until now
            while not (worker.stopping or worker.is_in_doubt):
                self._watch_epochs(is_idle=True)
                if not self._is_calm:
                    self._news.clear()
                    rounds.take()
                    requests.take()
                    for schedule, request in self._new_requests():
                        schedule.take_request(request)
                yield from self._verify_next(worker)
                worker.succeeded()
                yield 0

    @property
    def _is_calm(self) -> bool:
        """Return whether only regular passes can be due."""
        return not (self._news.is_set or self._unusual)

    def _verify_next(self, worker: Worker) -> Steps[None]:
        now, began = self._clock.time(), self._clock.processor_time()
        self._unusual = self._rounds.unusual(self._schedules)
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
        """Return the time until the next regular pass, or the next question to a target whether it has lost data."""
        seconds = min(each.due for each in self._schedules) - self._clock.time()
        if all(each.flow.inbound for each in self._schedules):
            return seconds
        return min(seconds, self._epochs_due - self._clock.monotonic())

    def _new_requests(self) -> list[tuple[Schedule, str]]:
        requests = dict(self._store.rows.items(state.VERIFY_REQUESTS))
        found = ((each, requests.get(each.flow.name)) for each in (self._schedules if requests else ()))
        return [(each, request) for each, request in found if request is not None and request != each.request]

    def _most_urgent(self) -> Schedule | None:
        unusual = self._rounds.unusual(self._schedules)
        return next((each for each in unusual if self._rounds.of(each).is_urgent() and self._is_ready(each)), None)

    def _is_ready(self, schedule: Schedule) -> bool:
        flow, delivery = schedule.flow, schedule.delivery
        if not self._is_running(schedule) or (round := self._rounds.of(schedule)).is_early():
            return False
        if delivery is None:
            return True
        if delivery.has_open_moves:
            return False  # it is not known yet whose rows they are
        if why_writes_wait(self._pipeline, self.worker.context.witnesses, delivery.flow, to_repair=not flow.inbound):
            return flow.inbound  # the writes wait for the passes over the sources
        return not round.awaits_writes(delivery)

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
            schedule.store_report(replace(schedule.report, epoch=epoch))

    # -- a pass

    def _verify(self, schedule: Schedule) -> Steps[None]:
        flow, round = schedule.flow, self._rounds.of(schedule)
        is_urgent = round.is_urgent()

        def go_on() -> None:
            self._watch_epochs(is_idle=False)
            if self.worker.stopping or not self._is_running(schedule) or self._rounds.of(schedule) != round:
                raise Abandoned
            if not (is_urgent or self._is_calm) and (self._most_urgent() or self._new_requests()):
                raise Abandoned

        pace = None if is_urgent else Pace(self._budget, self._clock, self._system_time)
        others = (each for each in self._pipeline.config.flows_about(flow.entity) if each.system != flow.system)
        routes = (self._pipeline.routes[each.name] for each in others)
        rivals = LogWait(
            self._pipeline, self.worker.context.progress, routes, awaits_offline=round.awaits_offline_logs()
        )
        timing = Timing(self.worker, flow, self._source, schedule.delivery, rivals, go_on, pace)
        late = round.late_changes()
        try:
            connector, memory, report = self.worker.connector, schedule.memory, schedule.report
            job = Job(self._pipeline, schedule.side, self._source, connector, timing, memory, report, late)
            current = round.pass_for(job)
            question = yield from current.run()
            current.retry_refused_writes()
            to_confirm = round.needs_confirmation(current) and question is None
            schedule.after_pass(to_confirm=to_confirm, was_urgent=is_urgent, was_confirmation=round.is_confirmation())
            has_findings = question or current.tally.different or current.tally.is_incomplete
            self._choose_pause(schedule, is_clean=not (is_urgent or to_confirm or has_findings))
            self._finish(round, current.tally, question)
        except Abandoned:
            self.worker.disconnect()  # it may be in the middle of a scan
        except errors.Closed:
            raise
        except NotImplementedError as error:
            reason = str(error) or f"{flow.system} cannot list this flow's records."
            report = replace(schedule.report, unlisted=reason, error="", drift=0, question=None)
            round.give_up(replace(report, request=schedule.request))
            schedule.after_pass(to_confirm=False, was_urgent=False, was_confirmation=False)
        except Exception as error:
            self.worker.disconnect()
            self._note_failure(schedule, self.worker.message_for(error))
        finally:
            if late is not None:
                late.close()

    def _finish(self, round: Round, tally: Tally, question: Question | None) -> None:
        schedule, flow, before = round.schedule, round.schedule.flow, round.schedule.report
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
            orphans=list(tally.orphans),
            example=tally.example,
            refused=tally.refused,
            other_example=tally.other_example,
            dropped=0,
            repaired=before.repaired + tally.repaired,
            adapted=sorted(schedule.side.adapted),
            question=question,
            reload_pause=max(before.reload_pause, tally.reload_pause),
            error="",
            unlisted="",
        )
        round.finish(report)
        if report.request != schedule.request and schedule.purpose is not Purpose.CONFIRM_AT_FULL_SPEED:
            schedule.store_report(replace(report, request=schedule.request))

    def _note_failure(self, schedule: Schedule, message: str) -> None:
        if self.worker.stopping:
            return
        if message != schedule.report.error:
            log.warning("%s cannot be verified: %s", schedule.flow.name, message)
        schedule.store_report(replace(schedule.report, error=message, request=schedule.request))
        is_cheap = connector_class(self._pipeline.config.systems[schedule.flow.system].type).scans_cheaply
        schedule.after_failure(RETRY_SECONDS_MAX if is_cheap else EVERY_OTHERWISE)
