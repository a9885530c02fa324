"""Reads one system: its stream, its polls, its inbox and its backfills, each as a task of its own."""

from __future__ import annotations

import math
import threading
from collections.abc import Callable
from contextlib import closing
from functools import partial
from itertools import chain

from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.recovery.gaps import FAILING_SECONDS_MAX
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import WAKE, Worker, WorkerContext
from crdtsync.hub.stages.inbound.backfills import Backfills
from crdtsync.hub.stages.inbound.inbox import InboxReader
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.stages.inbound.partitioned import ParcelReader
from crdtsync.hub.stages.inbound.remapping import remap_links
from crdtsync.hub.stages.inbound.renewals import renew_links
from crdtsync.hub.stages.inbound.streams import PageReader, Poller
from crdtsync.hub.stages.partitions.collector import collected_pages
from crdtsync.hub.stages.partitions.dispatcher import Dispatcher
from crdtsync.hub.stages.partitions.divider import Divider
from crdtsync.hub.stages.partitions.exchange import Exchange
from crdtsync.hub.stages.partitions.fetchers import is_shared
from crdtsync.hub.stages.partitions.layout import partitioned_readers
from crdtsync.hub.store.logs import verifications
from crdtsync.hub.store.logs.runs import Runs
from crdtsync.hub.tasks.lifecycle import conditions
from crdtsync.hub.tasks.lifecycle.conditions import Reason
from crdtsync.hub.tasks.steps import Steps

PREPARE_LOOK = 0.005  # s
COMMAND_SECONDS = 5.0  # for which the stream keeps looking at the end of the log for a command


class Source:
    """The readers of one system.  Pausing any of its inbound flows pauses all, since they share their positions."""

    def __init__(
        self, pipeline: Pipeline, context: WorkerContext, system: str, exchange: Exchange | None = None
    ) -> None:
        """It needs the `exchange` if the file has partitions."""
        with closing(new_connector(pipeline.config, system)) as connector:
            methods = {method for method in ("stream", "poll", "scan") if connector.can(method)}
            flows = [flow for flow in connector.flows if not (flow.movements or flow.dry_run)]
            histories = {
                name for name, route in pipeline.routes.items() if route.keeps_versions and route.is_comparable
            }
            flows = [flow for flow in flows if flow.deliver == "state" or flow.name in histories]
            listed = [flow for flow in flows if connector.lists_records(flow)]
            self.verified = {flow.name for flow in listed if flow.verify}
            guarded = {flow.name for flow in listed if flow.verify or flow.existing == "ask"}
            self.surveyed = guarded - histories if connector.can("look_up") else set[str]()  # before their first write
            self._lag = float(connector.lag())
        self._pipeline, self._intake = pipeline, Intake(pipeline, system, self.verified)
        self.gaps, self.slow_reads = self._intake.gaps, self._intake.slow_reads
        self._await_stream = partial(context.progress.streams.await_time, system)
        self.tracker = context.tracker(system)
        self._flows = [route.flow for route in self._intake.routes]
        self._readers = {each.link_prefix: each for each in self._intake.routes if not each.flow.movements}
        self._backfills = Backfills(pipeline, self._intake, can_scan="scan" in methods)
        passed_on = partitioned_readers(pipeline.config, system)
        self._pages = self._page_reader(system, methods - {"scan"}, exchange, passed_on)
        self.restarts = self._pages.restarts
        scheduled = [route for route in self._intake.routes if route.flow.schedule]
        self.runs = {each.flow.name: Runs(pipeline.state, each.flow, "in", each.fingerprint) for each in scheduled}
        self._poller = Poller(self._pages, pipeline.config.systems[system].poll_interval, list(self.runs.values()))
        self._intake.request_poll = self._poller.request
        self._intake.polled_until = lambda: self._poller.began_at - self._lag
        inbox = InboxReader(pipeline.state, pipeline.cipher, self._intake, self._backfills, self._read_now)
        self._preparing, self._ready = threading.Lock(), False
        self._clock, self._started = pipeline.clock, pipeline.clock.time()
        jobs = {"stream": self._pages.stream, "poll": self._poller.run, "scan": self._backfill, "inbox": inbox.drain}
        flows = [*self._flows, *passed_on]
        self.workers = {
            kind: Worker(context, f"{kind}/{system}", partial(self._when_ready, job), system, flows)
            for kind, job in jobs.items()
            if (flows if kind == "stream" else self._flows) and (kind in methods or kind == "inbox")
        }
        if "stream" not in self.workers:
            context.progress.streams.advance(system, math.inf)

    def _read_now(self) -> None:
        """A command waits for the system to be read.  Its clock may be ahead of this one."""
        self._poller.request()
        self._await_stream(self._clock.time() + COMMAND_SECONDS)

    def _page_reader(
        self, system: str, methods: set[str], exchange: Exchange | None, passed_on: list[Flow]
    ) -> PageReader:
        pipeline = self._pipeline
        if exchange is not None and pipeline.config.partition is not None:
            return ParcelReader(pipeline, system, self._intake, self._backfills, exchange)
        dispatcher = collect = None
        if exchange and passed_on:
            divider = Divider(pipeline.config, system, pipeline.cipher)
            dispatcher = Dispatcher(pipeline.state, divider, exchange, system, passed_on)
            if is_shared(pipeline.config, system):
                methods, collect = {"stream"}, partial(collected_pages, exchange, pipeline.cipher)
        return PageReader(pipeline, system, self._intake, self._backfills, methods, dispatcher, collect)

    # -- for deliveries

    def _lack_of_baseline(self, reader: Route) -> Reason | None:
        """Return None once the hub has seen what the system had when the flow began."""
        flow = reader.flow
        if not self._ready:
            return conditions.READERS.about(flow.system)
        if not self.has_stream_started:
            return conditions.STREAM.about(flow.system)
        if unaccepted := self.gaps.unread.get(flow.name):
            return conditions.PREVIEW.about(unaccepted)
        return None if self._backfills.is_complete(reader) else conditions.BACKFILL.about(flow.name)

    def reason_to_wait(self, flow: Flow) -> Reason | None:
        """Return None if a two-way flow may write now.  Ask before each batch.

        A write can overwrite an edit that the hub has not read yet.  That is harmless as long as the log brings the
        edit afterwards.  If the log has a gap, the row is the only trace of the edit, so verification comes first.
        Even without verification, the log has to show the writes that lack results; see `outbound/numbers.py`.
        """
        reader = self._reader_of(flow)
        if (reason := self._lack_of_baseline(reader)) or not reader.exact:
            return reason
        if self._may_have_unseen_gap(reader, within=FAILING_SECONDS_MAX):
            return conditions.FAILING_LOG.about(flow.system)
        awaited = max(self._started, self._pipeline.in_flight.awaited_log.get(reader.link_prefix, 0))
        awaited = max(awaited, self.tracker.noted_at.get(flow.entity, 0))  # the catalogue is ahead of the log
        if self._pages.reports_backlog and not self.has_read_until(awaited):
            return conditions.LOG.about(flow.system)
        return self.gaps.reason_to_wait(reader) if self._can_find_missed_edits(reader) else None

    @property
    def has_stream_started(self) -> bool:
        return "stream" not in self.workers or "stream" not in self._pages.unstarted

    def unread_moment(self) -> float:
        """Return a time that the stream can reach only by a later look at the log, even if the clock was set back."""
        return math.nextafter(max(self._clock.time(), self._pages.read_until), math.inf)

    def await_log(self, flow: Flow) -> None:
        """Make a two-way flow wait until the log has brought all that is committed now."""
        self._pipeline.in_flight.awaited_log[self._reader_of(flow).link_prefix] = self.unread_moment()

    def note_failed_write(self, flow: Flow) -> None:
        """If the stream fails too, the system may be down.  It may come back without its log, however much later."""
        if self._may_have_unseen_gap(self._reader_of(flow), within=math.inf):
            self.await_log(flow)

    def require_no_new_gap(self, flow: Flow) -> None:
        """Call it for a two-way write once that has its connection, which may be newer than the last check.

        Raises MustWait if a gap has been noted since, or if the server has restarted and may have one.
        """
        if not self._can_find_missed_edits(reader := self._reader_of(flow)):
            return
        if "stream" in self.workers and self.restarts.is_unread(self._pages.read_until):
            self._await_stream(self._clock.time())
            raise conditions.MustWait(conditions.RESTART.about(flow.system))
        if reason := self.gaps.reason_to_wait(reader):
            raise conditions.MustWait(reason)

    def _can_find_missed_edits(self, reader: Route) -> bool:
        return reader.exact and reader.flow.name in self.verified

    def _may_have_unseen_gap(self, reader: Route, *, within: float) -> bool:
        """Return whether the stream of a verified flow fails, and has done so for less than so many seconds."""
        if (stream := self.workers.get("stream")) is None or not self._can_find_missed_edits(reader):
            return False
        return self._pages.is_failing(stream) and self._clock.time() < stream.succeeded_at + within

    def due_poll(self, flow: Flow) -> Reason | None:
        """The check of a two-way flow with a schedule: whether its run has yet to poll the system."""
        return conditions.SCHEDULED_POLL.about(flow.system) if self._poller.is_run_due() else None

    def take_fetched(self, flow: Flow, events: list[Event]) -> None:
        for event in events:
            event.current = True
        self._intake.apply(
            self._intake.screen(events), Origin("poll", self._clock.time(), self._reader_of(flow).flow.name)
        )

    def orders_read_until(self, flow: Flow) -> float:
        """The time before which every order that has changed one of the flow's levels has been read."""
        until = self._poller.began_at if self.polls_orders(flow) else self._clock.time()
        if "stream" in self.workers:
            until = min(until, self._pages.read_until)
        return until - self._lag

    def read_orders_until(self, flow: Flow, moment: float) -> None:
        """Ask for a poll if one would bring `orders_read_until` to this time.  Levels that wait share their polls."""
        due = max(moment + self._lag, self._poller.began_at + self._lag / 10)
        if self.polls_orders(flow) and self._clock.time() >= due:
            self._poller.request()

    def polls_orders(self, flow: Flow) -> bool:
        return "poll" in self.workers and any(other.movements and other.entity == flow.entity for other in self._flows)

    def _reader_of(self, flow: Flow) -> Route:
        return self._readers[self._pipeline.routes[flow.name].link_prefix]

    # -- for verification

    def is_following(self, flow: Flow) -> bool:
        """Return whether the hub has read all of a flow's records, and now only follows their changes."""
        if flow.name in self._backfills.blocked or self._backfills.is_running(self._reader_of(flow)):
            return False
        if self.tracker.awaits_conversion(flow):
            return False
        return self._lack_of_baseline(self._reader_of(flow)) is None and not self._pages.unstarted

    def has_read_until(self, moment: float) -> bool:
        """Return whether the stream, if there is one, has brought every change from before a time."""
        if "stream" not in self.workers or self._pages.read_until >= moment:
            return True
        self._await_stream(moment)
        return False

    def poll(self, waiting: Worker, purpose: str = "The system cannot be polled") -> Steps[None]:
        """Return after a complete poll that began after this call, if the system is polled."""
        if "poll" in self.workers:
            yield from self._poller.await_poll(self.workers["poll"], waiting, purpose)

    def take_verified(self, flow: Flow, events: list[Event], *, is_baseline: bool) -> None:
        """Take rows that a verification has read, or the deletions of those that it has missed."""
        self.tracker.require_noted(flow, events)
        for event in events:
            event.resource, event.id = flow.resource or event.resource, ""
            event.correlation = verifications.CORRELATION
        self._intake.apply(events, Origin("scan", self._clock.time(), flow.name, baseline=is_baseline))

    # -- the jobs

    def _when_ready(self, job: Callable[[Worker], Steps[None]], worker: Worker) -> Steps[None]:
        """The first job that comes prepares for all."""
        if self._ready:
            yield from job(worker)
        elif self._preparing.acquire(blocking=False):
            try:
                yield from self._prepare(worker)
            finally:
                self._preparing.release()
        else:
            yield PREPARE_LOOK

    def _prepare(self, worker: Worker) -> Steps[None]:
        if self._ready:
            return
        # Writes through the API come first: found beside an event, they would be dated now.
        while self._pipeline.merging and worker.context.progress.unfollowed and not worker.stopping:
            yield PREPARE_LOOK
        for route in self._intake.routes:
            slices = chain(
                self._intake.resumption.prepare(route),
                remap_links(self._pipeline, route),
                renew_links(self._pipeline, route),
            )
            for _ in () if route.flow.movements else slices:
                if worker.stopping:
                    return
            self._backfills.prepare(route)
        self._ready = not worker.stopping

    def _backfill(self, worker: Worker) -> Steps[None]:
        """A backfill waits for the stream and the first poll, so that no change falls between them."""
        waiting = bool(self._pages.unstarted)
        with self.slow_reads.reading():
            is_idle = waiting or not (yield from self._backfills.advance(worker, self.has_read_until))
        if is_idle:
            if self._backfills.blocked and worker.failures:  # the flow that failed now has a status of its own
                worker.succeeded()
            worker.disconnect()
            if self._backfills.are_finished and not waiting:
                yield from worker.rest(self._backfills.restarted)
            else:
                yield WAKE / 4 if waiting else WAKE
