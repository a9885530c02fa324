"""One flow into a database.  It has a position and stages of its own, and a `Group` decides when they run."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable, Iterator, Sequence, Set
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from typing import Any

from crdtsync.hub.commerce.actions.starts import is_backfilled, sources_about
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Result, Unavailable, Write
from crdtsync.hub.core.pages import Invalid, Item
from crdtsync.hub.core.pipeline import Pipeline
from crdtsync.hub.inbound.source import Source
from crdtsync.hub.links.edit import fields_of
from crdtsync.hub.logs import cursors, queues
from crdtsync.hub.logs.cursors import Cursor
from crdtsync.hub.outbound.backlog import Backlog
from crdtsync.hub.outbound.delivery import MOVING_SECONDS, Delivery
from crdtsync.hub.outbound.one_way import OneWay, RowSource
from crdtsync.hub.outbound.ordered.rewinding import Rewinder
from crdtsync.hub.outbound.ordered.window import Share
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.stored import read_published
from crdtsync.hub.records.work import Work
from crdtsync.hub.store import state
from crdtsync.hub.tasks.worker import WAKE, Worker


class FlowUnavailable(Unavailable):
    """A write of one flow has failed.  Its table may be at fault, or the whole database."""

    def __init__(self, flow: str, error: Unavailable) -> None:
        super().__init__(str(error), retry_after=error.retry_after)
        self.flow = flow


@dataclass
class Due:
    """What one flow has to deliver in a turn of its group."""

    keys: list[str] = field(default_factory=list)
    forced: list[str] = field(default_factory=list)  # that an operator or a verification has asked for
    requests: list[tuple[str, dict[str, Any]]] = field(default_factory=list)
    share: Share | None = None  # of a flow that reads the change log
    rewinder: Rewinder | None = None
    has_rows: bool = False  # its `Backlog` has given a batch
    is_all: bool = False  # nothing else was due


class Member(Delivery):
    """Only one thread at a time uses it: its group's, or its own while it is apart."""

    def __init__(self, pipeline: Pipeline, route: Route, source: Source, job: Callable[[Member], None]) -> None:
        """`job` is what the flow's own thread does."""
        super().__init__(pipeline, route, source)
        self.flow, self.size, self.failures = route.flow, self._size, self._planner.failures
        self.failures.keep_trying()
        self.is_apart = False
        self.is_waiting = False
        self.was_left_out = False  # since it has last delivered all that was due: it was paused, or set apart
        self.cursor: Cursor | None = None  # while it takes part in windows
        # Its plans read only the store, so that they can be made under the pipeline's lock.
        self.plans_at_once = route.two_way and route.exact and "poll" not in source.workers
        self._job = job
        # A shipment that a backfill finds counts as old, so no new order comes before that is complete.
        self._unread_actions = [] if self.first_copy.is_done else sources_about(pipeline, route.flow)
        self._backlog: Backlog | None = None
        self._requests: queues.Reader | None = None
        self._next_request = 0.0

    def _run(self, worker: Worker) -> None:
        self._job(self)

    def show_waiting(self) -> None:
        """Call it in the flow's own thread."""
        if self.is_waiting:
            self.worker.state = "waiting"
        elif self.worker.state == "waiting":
            self.worker.state = "retrying" if self.worker.failures else "running"

    def survey(self) -> None:
        """Go on noting the rows that the table has, if it is new to the hub."""
        with self._blamed():
            self._survey()

    def may_write(self) -> bool:
        store = self._pipeline.state
        self._unread_actions = [source for source in self._unread_actions if not is_backfilled(store, source)]
        return not (self._unread_actions or self._is_held())

    # -- what is due

    def open(self, on_commit: threading.Event) -> None:
        """Go on from the stored position, unless it is open."""
        if self._requests is None:
            self._requests = queues.Reader(self._pipeline.state, queues.outbox(self.flow.name))
        if self.cursor is None and self._backlog is None:
            self.cursor = self._stored_cursor()
            if self.cursor is None:
                self._backlog = Backlog(self._pipeline, self.route, on_commit)

    def _stored_cursor(self) -> Cursor | None:
        """A flow with a rate is written in small batches, so it cannot keep transactions whole."""
        if self.route.two_way or self.flow.rate:
            return None
        return cursors.load(self._pipeline.state, self.flow.name, self.route.fingerprint)

    def leave_log(self, due: Due) -> None:
        """A `Backlog` knows what to do when retention has overtaken the flow."""
        self.cursor, self._backlog = None, Backlog(self._pipeline, self.route)
        due.keys, due.share, due.rewinder = [], None, None

    def close(self) -> None:
        """Forget all that was taken and is not committed."""
        backlog, requests = self._backlog, self._requests
        self.cursor = self._backlog = self._requests = None
        self._pipeline.backpressure.note_idle([self.flow.name])
        if backlog is not None:
            backlog.close()
        if requests is not None:
            requests.close()

    def take_requests(self, due: Due) -> None:
        if self._requests is not None and (self._serving or self._pipeline.clock.monotonic() > self._next_request):
            self._next_request = self._pipeline.clock.monotonic() + WAKE / 2
            due.requests = self._take_requests(self._requests)
            due.forced = list(dict.fromkeys(key for _, entry in due.requests for key in entry["keys"]))

    def take_rows(self, due: Due, most: int) -> None:
        """Take batches of the `Backlog` until there are `most` keys, and at least one batch."""
        if self._backlog is None or self._backlog.is_quiet():
            return
        keys: dict[str, None] = {}
        while not due.is_all:
            batch = self._backlog.take(0)
            due.has_rows |= batch is not None
            due.is_all = batch is None or not batch.more
            keys |= dict.fromkeys(batch.keys if batch else ())
            if len(keys) >= most or self.flow.rate:
                break
        due.keys = list(keys)

    def created(self, due: Due) -> Set[str]:
        """The keys under which the target should have no row yet.  A flow that deletes nothing leaves old ones."""
        return due.share.created if due.share and self.flow.creates and self.flow.deletes else frozenset()

    def advance(self, cursor: Cursor) -> None:
        """Call it for all flows in one batch of the store."""
        self.cursor, cursor.committed = cursor, self._pipeline.clock.time()
        self._pipeline.state.rows.put(state.CURSORS + self.flow.name, cursor)

    def commit(self, due: Due, asked: float) -> None:
        """All that was due at the time `asked` is delivered."""
        if self._backlog is not None and due.has_rows:
            self._backlog.commit()
            if self._stored_cursor() is not None:  # it has caught up with the records' rows
                self._backlog.close()
                self._backlog = None
        if self._requests is not None and due.requests:
            self._requests.done(due.requests)
        if self._mover is not None and self._mover.freed:
            self._mover.delivered()
        if due.is_all and not self._moving:
            self.delivered_until, self.was_left_out = asked, False
        elif due.share is not None and due.share.pages and not self._moving:
            self.delivered_until = max(self.delivered_until, min(due.share.pages[-1].committed, asked))
        self._note_first_copy()

    @property
    def is_busy(self) -> bool:
        """Whether it has more requests or renames."""
        return self._serving or self._moving

    # -- renames

    def notice_renames(self, due: Due) -> bool:
        """Whether any of the flow's rows may have to change its key."""
        places = Places(Work(self._pipeline.state), self.route)
        if self._mover is None or not (places.any or self._moving):
            return False
        self._mover.notice(places.among(due.keys))
        self._mover.notice(places.among(due.forced), force=True)
        return True

    def move_rows(self, due: Due) -> None:
        """Carry out renames for a while.  The records that have waited for them become due."""
        if self._mover is None:
            return
        deadline = self._pipeline.clock.monotonic() + MOVING_SECONDS
        with self._blamed():
            self._moving = self._mover.advance()
            while (
                self._moving
                and self._pipeline.clock.monotonic() < deadline
                and self.may_write()
                and not self.worker.stopping
            ):
                self._moving = self._mover.advance()
        if self._mover.freed:
            due.keys = list(dict.fromkeys([*due.keys, *self._mover.freed]))

    # -- the stages

    def plan(self, keys: Sequence[str], rows: RowSource | None, *, force: bool) -> list[Item]:
        """`rows` reads the records of a one-way flow."""
        if isinstance(self._planner, OneWay):
            plan = self._planner.plan(keys, force=force, read=rows)
            if self._mover is not None:
                self._mover.notice(plan.placed, force=force)
            items = plan.items
        else:
            with self._blamed():
                items = self._plan(list(keys), force)
        self._planner.sending([item for item in items if not item.error])
        return items

    def plan_more(self, keys: Sequence[str], rows: RowSource | None, planned: list[Item], *, force: bool) -> list[Item]:
        """`plan`, while the items of earlier plans are still under way."""
        if not (planned and self.route.two_way):
            return self.plan(keys, rows, force=force)
        with self._pipeline.lock if self.plans_at_once else nullcontext():
            items = self.plan(keys, rows, force=force)
            self._pipeline.in_flight.items[self.route.link_prefix] = [*planned, *items]
        return items

    def known_rows(self, keys: Sequence[str]) -> list[Write]:
        """Those of the records that a two-way flow's table has, as it has them."""
        mapper, rows = self.route.mapper, []
        with self._pipeline.work() as work:
            records = work.records(self.flow.entity, list(keys)) if self.route.two_way else []
            links = {record.key: work.link(record, self.route.link_prefix) for record in records}
            known = {key: fields_of(link.known | link.pending) for key, link in links.items() if link.exists}
        for key, values in known.items():
            with suppress(Invalid):
                rows.append(Write(key, mapper.key_data(key), mapper.shape(mapper.select(values)), {}))
        return rows

    def keep_rate(self, count: int) -> None:
        self._writer.keep_rate(count)

    def traced(
        self, keys: list[str], items: list[Item], attempts: Counter[str], *, force: bool
    ) -> AbstractContextManager[None]:
        """Around the transaction."""
        if self._spans is None:
            return nullcontext()
        self._spans.start(keys, [item.write for item in items], attempts, force)
        return self._spans.sending(len(items))

    def send(self, items: list[Item]) -> list[Result]:
        """Raises FlowUnavailable and TransactionRefused."""
        with self._blamed():
            return self._writer.send(items)

    def unanswered(self, items: list[Item]) -> None:
        self._planner.unanswered([item for item in items if not item.error])

    def confirm(
        self, items: list[Item], results: list[Result], attempts: Counter[str], repeated: set[str]
    ) -> tuple[list[str], float]:
        """(the keys to try again, seconds to wait before).  The `repeated` keys stand for no new change."""
        outcome = self._count_attempts(items, results, attempts)
        self._planner.confirm(items, results, attempts)
        if self._spans:
            self._spans.end([item.write for item in items], results)
        if not repeated:
            self._measure(items, results, False)
            return outcome
        pairs = list(zip(items, results, strict=True))
        new = [(item, result) for item, result in pairs if item.write.key not in repeated]
        old = [(item, result) for item, result in pairs if item.write.key in repeated and not result.curable]
        for force, some in ((False, new), (True, old)):
            self._measure([item for item, _ in some], [result for _, result in some], force)
        return outcome

    def forget_letters(self, keys: list[str]) -> None:
        """Remove the dead letters of records that need no write any more.

        One that awaits a rename keeps its letter.  So does a two-way record that another node may have yet to merge.
        """
        if self.route.two_way and not self._pipeline.merging:
            rows = self._pipeline.state.rows.packed(state.merged_prefix(self.flow.entity), keys)
            keys = [key for key, row in zip(keys, rows, strict=True) if not read_published(row).exists]
        work = Work(self._pipeline.state)
        for key in Places(work, self.route).writable(keys)[0]:
            self.failures.remove(work, key)
        self._pipeline.committer.commit(work)

    @contextmanager
    def _blamed(self) -> Iterator[None]:
        try:
            yield
        except Unavailable as error:
            raise FlowUnavailable(self.flow.name, error) from error.__cause__ or error
