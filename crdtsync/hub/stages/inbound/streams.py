"""Follows a connector's stream and polls it.  A page is on disk, here and at a standby, before it is acknowledged."""

from __future__ import annotations

import dataclasses
import logging
import math
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Any, Literal

from crdtsync.hub.config.mirrors import has_mirror
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Gap, Page, Unavailable
from crdtsync.hub.kit.connector_faults import check_page
from crdtsync.hub.kit.known_rows import known_rows
from crdtsync.hub.kit.migrations import Migrating, on_migration
from crdtsync.hub.kit.waiting import haste, takes_look
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.records.generated_keys import note_generated_keys
from crdtsync.hub.recovery.held_spans import SpanHold
from crdtsync.hub.recovery.read_ahead import ReadAhead
from crdtsync.hub.rules.ids.interleaving.strays import StrayFinder
from crdtsync.hub.rules.migrations.holds import Hold
from crdtsync.hub.rules.migrations.tracker import SETTLE_SECONDS
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import WAKE, Worker
from crdtsync.hub.stages.inbound.backfills import Backfills
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.stages.inbound.lost_deliveries import with_lost_deliveries
from crdtsync.hub.stages.inbound.outdated_cascades import OutdatedCascades
from crdtsync.hub.stages.inbound.rereads import read_again
from crdtsync.hub.stages.inbound.transactions import WholeTransactions
from crdtsync.hub.stages.partitions.dispatcher import Dispatcher
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.runs import Runs
from crdtsync.hub.store.logs.standbys import await_standby
from crdtsync.hub.tasks.activity import Poll
from crdtsync.hub.tasks.lifecycle import conditions
from crdtsync.hub.tasks.steps import Signal, Steps, Wait

log = logging.getLogger("crdtsync.hub")

POLL_SPACING = 0.5  # s at least between polls on demand
LOOK_PAUSE_MAX = 60.0  # s between two looks at the end of an idle log
HASTE = 10  # a pass at full speed waits for a look once or twice in each table
NOTES_MAX = 20  # of a stream, in the status
WARNINGS_SECONDS = 15.0  # between two updates of the warnings about a system's tables, while it has any

Method = Literal["stream", "poll"]


class PageReader:
    def __init__(
        self,
        pipeline: Pipeline,
        system: str,
        intake: Intake,
        backfills: Backfills,
        methods: set[str],
        dispatcher: Dispatcher | None = None,
        collect: Callable[[Any, Worker], Iterator[Page]] | None = None,
    ) -> None:
        """The `dispatcher` takes the events of partitioned entities out of the stream.

        `collect` replaces the connector's stream if the processes of the partitions read the system.
        """
        self._pipeline, self._dispatcher, self._collect = pipeline, dispatcher, collect
        self._transactions: WholeTransactions | None = None  # of a database's stream
        self._store, self._system, self._intake, self._backfills = pipeline.state, system, intake, backfills
        self.unstarted = set(methods)  # those that have not yielded a page yet
        self._unsynced: set[Method] = set()  # those whose last page may not be on disk
        self._is_unreplicated = False  # the stream has brought events since a standby last confirmed
        self.read_until = 0.0  # every change that the system made before this time has come through the stream
        self._warned_at = 0.0
        self._is_behind = False  # the last page has reported a backlog
        self._calm_at = -math.inf  # when the stream last had no reason to look.  A backlog's age counts from then
        self.restarts = backfills.restarts
        self.reports_backlog = collect is not None  # so an empty page without one does not mean that it has caught up
        # A page that could not be stored, of a stream that counts deliveries.  The stream is opened again only after
        # the page is stored, since every attempt would take and return messages until the system drops them.
        self._unstored: Page | None = None
        self._blocked: Mapping[str, str] = {}  # by the connector
        self._held: Mapping[str, Hold] = {}  # by a migration
        self._cascades = OutdatedCascades(pipeline, system, intake.gaps)
        self._strays = StrayFinder(pipeline.config, pipeline.state, system)
        self._ahead = ReadAhead(pipeline, system, intake.gaps, self._is_backfilled)
        is_mirrored = has_mirror(pipeline.config, self._system)
        self._hold = SpanHold(pipeline.state, intake.routes, intake.gaps, self._ahead, has_mirror=is_mirrored)

    def _is_backfilled(self, route: Route) -> bool:
        backfills, name = self._backfills, route.flow.name
        is_read = name not in backfills.blocked and name not in self._intake.gaps.unread
        return is_read and backfills.is_complete(route) and not backfills.is_running(route)

    def is_failing(self, stream: Worker) -> bool:
        return stream.failures > 0

    def stream(self, worker: Worker) -> Steps[None]:
        tracker = worker.context.tracker(self._system)
        activity = worker.context.activity(self._system)

        def note_migration(catalogue: Any) -> Any:
            activity.note_migration()
            return tracker.look_for_stream(catalogue) if tracker.is_used else None

        on_migration.set(note_migration)
        known_rows.set(self._ahead)
        takes_look.set(partial(self._takes_look, worker, Poll([activity], follows_rows=True, pause_max=LOOK_PAUSE_MAX)))
        haste.set(partial(self._haste, worker))
        try:
            with self._dispatcher.attached(worker) if self._dispatcher else nullcontext(True) as is_ready:
                if is_ready:
                    yield from self.read("stream", worker)
        except Migrating:
            worker.wait_for(conditions.MIGRATION.about(self._system))
            worker.disconnect()
            yield SETTLE_SECONDS
        finally:
            activity.lacks_stream = True
            worker.disconnect()
        yield 0 if worker.paused else WAKE

    def _takes_look(self, worker: Worker, poll: Poll) -> bool:
        """Only a look advances `read_until`.  Partitions cannot tell the main hub that they wait for that."""
        if poll.take() or self._dispatcher is not None or self._blocked or self._is_behind:
            return True
        if worker.context.progress.streams.is_awaited(self._system) or self._ahead.has_records:
            return True
        self._calm_at = self._pipeline.clock.monotonic()
        return False

    def _haste(self, worker: Worker) -> float:
        """Further looks would only slow down a stream that has a backlog."""
        return HASTE if worker.context.progress.streams.is_urgent(self._system) and not self._is_behind else 1

    def poll(self, worker: Worker) -> Steps[bool]:
        with self._intake.slow_reads.reading():
            return (yield from self.read("poll", worker))

    def read(self, method: Method, worker: Worker) -> Steps[bool]:
        """Apply the pages of a stream or a poll.  Returns whether they came to an end."""
        keeps_pages = method == "stream" and worker.connector.counts_deliveries
        if keeps_pages and self._unstored is not None:
            yield from self._apply(method, self._own_part(self._unstored, None, worker), None)
            self._unstored = None
        position = self._begin(method, worker)
        pages = self._collect(position, worker) if self._collect else getattr(worker.connector, method)(position)
        asked, restarts = self._pipeline.clock.time(), self.restarts.count
        try:
            for page in pages:
                if method == "stream":
                    yield from self._cascades.await_looks(page, worker)
                    yield from worker.context.backpressure.await_turnarounds()
                if worker.stopping:
                    return False
                check_page(page, method)
                page = self._after_migrations(page, worker) if method == "stream" else page
                until = self._complete_until(page, asked)
                if method == "stream":
                    worker.context.activity(self._system).note_page(
                        page, has_moved=page.position not in (None, position)
                    )
                try:
                    own = self._own_part(page, until, worker) if method == "stream" else page
                    self._strays.look_at(own.events)
                    position = yield from self._apply(method, self._with_hidden_changes(own), position)
                except Exception:
                    if keeps_pages:
                        self._unstored = page
                    raise
                if method == "stream" and self._dispatcher is not None:
                    self._dispatcher.own_part_stored()
                if page.blocked is not None:
                    self._note_blocked(worker, page.blocked)
                if page.notes is not None:
                    worker.details["notes"] = list(dict.fromkeys(page.notes))[:NOTES_MAX]
                if method == "stream":
                    self._note_progress(worker, page, until)
                    self.restarts.note_streamed(restarts)
                    self._renew_warnings(worker)
                # A poll without a new position starts again after a failure, and may fail at the same later page.
                if method == "stream" or page.position is not None or not worker.failures:
                    worker.succeeded()
                self.unstarted.discard(method)
                if method == "stream" and not self._pipeline.layouts.standing.alone:
                    yield from self._await_standby(worker, page)
                if not page.unfinished and _check_for_pause(worker, page):
                    return False
                if page.events:
                    yield from worker.yield_to_critical()
                yield 0
                asked = self._pipeline.clock.time()
        finally:
            if hasattr(pages, "close"):
                pages.close()
        if method == "poll":
            read_again(self._store, self._pipeline.lock, self._intake, worker.connector)
        worker.succeeded()
        self.unstarted.discard(method)
        return True

    def _after_migrations(self, page: Page, worker: Worker) -> Page:
        """A held table counts as one that cannot be read, and has a gap.  Raises Migrating and Unavailable."""
        tracker = worker.context.tracker(self._system)
        if not tracker.is_used:
            return page
        if tracker.is_look_due() or self._may_show_rename(page):
            tracker.look(worker.connector.catalogue())
        if tracker.stops_stream:
            raise Migrating
        tracker.require_outboxes(page.blocked or {})
        if page.events and (events := tracker.screen(page.events)) is not page.events:
            page = dataclasses.replace(page, events=events)
        page = self._cascades.screen(page, tracker)
        self._blocked = self._blocked if page.blocked is None else page.blocked
        if tracker.held or self._held:
            holds = tracker.held
            held = {flow: f"{hold.reason.sentence} {hold.advice}" for flow, hold in holds.items()}
            page = dataclasses.replace(page, blocked={**self._blocked, **held})
            self._note_new_holds(holds.keys() - self._held, page.blocked or {}, worker)
            self._held = holds
        return page

    def _may_show_rename(self, page: Page) -> bool:
        """Whether the connector has missed a table's rows, perhaps since it was renamed after the last look.

        The stream then reads the page again under the new name.  Stored as it is, the page would leave a gap.
        """
        if page.blocked and not page.blocked.keys() <= self._blocked.keys():
            return True
        return any(gap.resource and gap.kind == "lost" and not gap.is_log_whole for gap in page.gaps)

    def _note_new_holds(self, names: set[str], blocked: Mapping[str, str], worker: Worker) -> None:
        def gaps_of(flows: Iterable[Flow]) -> list[Gap]:
            resources = (flow.resource for flow in flows if flow.name in names)
            return [Gap(f"A migration has held {resource}.", resource=resource) for resource in resources]

        if gaps := gaps_of(route.flow for route in self._intake.routes):
            self._note_blocked(worker, blocked)  # first, so that nothing verifies them
            self._note_gaps(Page(gaps=gaps, rescan=True))
        if self._dispatcher is not None:
            self._dispatcher.report_gaps(gaps_of(self._dispatcher.flows), blocked, worker)

    def _await_standby(self, worker: Worker, page: Page) -> Steps[None]:
        """The connector acknowledges the page when it is asked for the next.  Partitions have no connection."""
        config = self._pipeline.config
        if page.events and config.partition is None and not worker.connector.marks_own_writes:
            self._is_unreplicated = True
        if self._is_unreplicated and page.acknowledges:
            token = self._store.bucket.token()
            yield from await_standby(self._store, config.systems[self._system], token, lambda: worker.stopping)
            self._is_unreplicated = False

    def _begin(self, method: Method, worker: Worker) -> Any:
        """Call it before the first page of a connection.  Returns the stored position."""
        if method == "stream" and worker.connector.can("transaction"):
            self._transactions = WholeTransactions(self._pipeline, self._system, self._intake)
        note_generated_keys(self._store, worker.connector)
        self._warn(worker)
        if (position := self._store.rows.get(self._position_key(method))) is None and method == "stream":
            self._intake.gaps.note_missing_position()
        return position

    def _warn(self, worker: Worker) -> None:
        self._warned_at = self._pipeline.clock.monotonic()
        worker.details["warnings"] = worker.context.tracker(self._system).warnings()

    def _renew_warnings(self, worker: Worker) -> None:
        if worker.details.get("warnings") and self._pipeline.clock.monotonic() > self._warned_at + WARNINGS_SECONDS:
            self._warn(worker)

    def _position_key(self, method: Method) -> str:
        return f"{state.POSITIONS}{self._system}/{method}"

    def _own_part(self, page: Page, read_until: float | None, worker: Worker) -> Page:
        own = page if self._dispatcher is None else self._dispatcher.dispatch(page, read_until, worker)
        return with_lost_deliveries(own, self._pipeline.config, self._store, self._system, worker)

    def _with_hidden_changes(self, page: Page) -> Page:
        if self._transactions is not None and (gaps := self._transactions.hidden_changes(page)):
            page = dataclasses.replace(page, gaps=[*page.gaps, *gaps])
        return page

    def _apply(self, method: Method, page: Page, position: Any) -> Steps[Any]:
        """Returns the stored position."""
        self._intake.resumption.note_events(page.events)
        if page.gaps or page.rescan:
            self._note_gaps(page, self._intake.resumption.unaffected_by)
        if page.events and (events := self._intake.screen(page.events)) is not page.events:
            page = dataclasses.replace(page, events=events)
        key, moved = self._position_key(method), page.position is not None and page.position != position
        follows_failure = self.read_until < self._intake.gaps.taken_over_at
        origin = Origin(method, self._pipeline.clock.time(), follows_failure=follows_failure)
        rows = {key: page.position} if moved else None
        if method == "stream" and self._transactions is not None:
            self._pipeline.applications.note_events(self._system, page.events)
            is_held = self._hold.reason(self.read_until) is not None
            yield from self._transactions.apply(page, origin, rows, is_held=is_held)
            if self._hold.reason_for_all_copies() is not None:
                self._transactions.note_progress()
        elif page.events or moved:
            self._intake.apply(page.events, origin, rows)
        if page.events or moved:
            self._unsynced.add(method)
        if page.acknowledges:
            self._sync(method)
        return self._store.rows.get(key) if moved else position  # a copy, since the connector may reuse its own

    def _sync(self, method: Method) -> None:
        if method in self._unsynced:
            self._store.node.sync()
            self._unsynced.discard(method)

    def _note_gaps(self, page: Page, unaffected_by: Callable[[Gap], Collection[str]] = lambda _: ()) -> None:
        gaps = page.gaps or [Gap(f"{self._system} has lost changes.")]
        self._hold.note_gap()
        for gap in gaps:
            is_backfilled = page.rescan and self._backfills.can_scan
            unaffected = unaffected_by(gap)
            self._intake.gaps.note(gap, is_backfilled=is_backfilled, read_until=self.read_until, unaffected=unaffected)
        for route in self._intake.routes if page.rescan else ():
            flow = route.flow
            is_affected = any(not gap.resource or flow.resource in ("", gap.resource) for gap in gaps)
            if is_affected and not (page.gaps and flow.name in self._intake.gaps.verified):
                log.warning("%s has lost changes, so it is backfilled again", flow.name)
                self._backfills.restart(route)

    def _note_blocked(self, worker: Worker, blocked: Mapping[str, str]) -> None:
        reasons = {flow: self._pipeline.config.redact(reason)[:1000] for flow, reason in blocked.items()}
        for flow, reason in reasons.items() - self._backfills.blocked.items():
            log.warning("%s is not read: %s", flow, reason)
        self._backfills.blocked = worker.details["blocked"] = reasons

    def _complete_until(self, page: Page, asked: float) -> float | None:
        """What `read_until` is once a page is stored.  It can have been made at any time since it was `asked` for."""
        if (backlog := page.backlog) is None:
            return None if page.events or self.reports_backlog else asked
        if backlog.seconds is not None:
            return asked - backlog.seconds
        return None if backlog.size else asked

    def _note_progress(self, worker: Worker, page: Page, read_until: float | None) -> None:
        """Call it once a page of the stream is stored."""
        worker.context.backpressure.note_page(worker, len(page.events))
        if page.backlog is not None:
            self.reports_backlog = True
            self._is_behind = page.backlog.size > 0
            seconds = page.backlog.seconds and min(
                page.backlog.seconds, self._pipeline.clock.monotonic() - self._calm_at
            )
            worker.details["backlog"] = dataclasses.asdict(page.backlog) | {"seconds": seconds}
        self._intake.gaps.note_stream(read_until := max(self.read_until, read_until or 0))
        self._intake.resumption.note_stream(read_until)
        self.read_until = read_until
        if self._transactions is not None:
            self._ahead.note_page(read_until)
        worker.details["read_until"] = self.read_until
        worker.context.progress.streams.advance(self._system, self.read_until)


def _check_for_pause(worker: Worker, page: Page) -> bool:
    """An idle stream yields several empty pages a second.  After those, it asks the store only if it was woken."""
    if not (page.events or worker.woken.is_set):
        return False
    worker.woken.clear()
    return worker.paused


class Poller:
    """Polls at an interval or by a schedule, and on demand."""

    def __init__(self, reader: PageReader, interval: float, runs: Sequence[Runs] = ()) -> None:
        """`runs` are those of the flows, if they have a schedule.  That replaces the `interval`."""
        self._reader, self._interval, self._runs = reader, math.inf if runs else interval, runs
        self._wanted, self._finished = Signal(), Signal()
        self._began = self._due = 0.0  # when the last complete poll began, and when the next is due
        self.began_at = 0.0  # the first of those, in seconds since 1970
        if runs and not self.is_run_due():  # the last run has left a position, so a backfill need not wait for one
            self._due = math.inf
            reader.unstarted.discard("poll")

    def is_run_due(self) -> bool:
        return any(each.is_due for each in self._runs)

    def run(self, worker: Worker) -> Steps[None]:
        now, is_wanted, is_run = worker.clock.monotonic(), self._wanted.is_set, self.is_run_due()
        due = min(self._due, self._began + POLL_SPACING) if is_wanted else self._due
        if now < due and not (is_run or worker.failures):
            seconds = min(WAKE, due - now) if self._runs else due - now  # no signal announces a run
            yield from worker.rest(seconds=seconds) if is_wanted else worker.rest(self._wanted, seconds=seconds)
            return
        self._wanted.clear()
        began_at, runs = worker.clock.time(), self._runs if is_run else ()
        for each in runs:
            each.attempt(worker.error)
        if (yield from self._reader.poll(worker)):
            for each in runs:
                each.finish(each.attempted_at)
            self.began_at = worker.details["read_until"] = began_at
            self._began, self._due = now, worker.clock.monotonic() + self._interval
            finished, self._finished = self._finished, Signal()
            finished.set()

    def request(self) -> None:
        """Have a poll begin soon."""
        self._wanted.set()

    def await_poll(self, polling: Worker, waiting: Worker, purpose: str) -> Steps[None]:
        """Return after a complete poll that began after this call.  Raises Unavailable if polls fail or are paused."""
        asked, failures, finished = waiting.clock.monotonic(), polling.failures, self._finished
        self.request()
        while self._began < asked and not waiting.stopping and not waiting.paused:
            if polling.failures > failures or polling.state == "paused":
                raise Unavailable(f"{purpose}: {polling.error or 'paused'}")
            yield Wait(finished, WAKE)
            finished = self._finished
