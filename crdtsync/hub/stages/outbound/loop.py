"""The delivery loop.  Every outbound flow is run by it, alone or together with the other flows of its database.

Each *turn* finds what is due, and then plans, writes and confirms that piece by piece, until each record is delivered
or a dead letter.  Only then do the flows' positions advance, so a target that is down loses nothing.

Two strategies vary.  A flow's `DueSource` says what is due, and the loop's `Batches` what is written together.  A turn
takes only the flows that have *news*, a change or a request, so its cost does not grow with the number of tables.  Now
and then a *review* looks at all of them.

A turn is divided into *pieces* of keys.  Each attempt to write a piece is a *batch*, which has a *part* for each flow.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, nullcontext, suppress

from crdtsync.errors import SlowConsumer
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.stages.core.worker import WAKE, Worker
from crdtsync.hub.stages.outbound.batches import LINGER, Batch, Batches, BeforeWrite, Dues, Piece
from crdtsync.hub.stages.outbound.delivery import Delivery, Interrupted, Postponement
from crdtsync.hub.stages.outbound.dues import Due, WholePages
from crdtsync.hub.stages.outbound.two_way import TwoWay
from crdtsync.hub.store import state
from crdtsync.hub.store.feeds import Changes, idle_refresh_seconds, refresh_seconds
from crdtsync.hub.store.logs.boundaries import OPEN
from crdtsync.hub.tasks.steps import Signal, Steps, Wait

LARGE_BATCH = 1000  # records.  Changes have gathered while so many were written, so the next batch follows at once
WAITING_REVIEWS = 10  # times as many while a flow waits, or makes its first copy
IDLE_SHARE = 0.25  # of the time since the last news, after which an idle loop has its next review


class DeliveryLoop:
    def __init__(
        self, worker: Worker, flows: Sequence[Delivery], batches: Batches, before_write: BeforeWrite | None = None
    ) -> None:
        """The `flows` have the same pace.  `worker` runs the loop, and has its connector."""
        self._context, self._clock, self._worker, self._batches = worker.context, worker.clock, worker, batches
        self._before_write = before_write
        self._tiers, self._every = {each.flow.tier for each in flows}, flows[0].flow.every
        self._review_seconds = refresh_seconds(worker.context.config)
        self._idle_review_seconds = idle_refresh_seconds(worker.context.config)
        self._news, self._news_at = Signal(), 0.0
        self._span_news = Signal()  # a source's span has opened or ended since the turn began
        self._reviewed_at = self._next_review = self._next_batch = 0.0
        self.active: list[Delivery] = []  # the flows that may write, as of the last review.  They are open
        self._candidates: Sequence[Delivery] = ()
        self.turn_began = 0.0
        self._rested_at = 0.0  # until when the system is left to its application

    def run(self, candidates: Callable[[], Sequence[Delivery]]) -> Steps[None]:
        """Take turns until there are no `candidates`, or one is interrupted.  What is not committed is forgotten."""
        store, self._next_review, self._next_batch, self.active = self._context.store, 0, 0, []
        try:
            with (
                suppress(Interrupted),
                closing(Changes(store, state.PAUSED, self._news)) as pauses,
                closing(Changes(store, OPEN, self._span_news)) as spans,
                closing(Changes(store, state.DEAD_LETTERS, Signal())) as letters,  # they can wait for the next review
                self._worker.woken.passed_on_to(self._news),
            ):
                while not (self._worker.stopping or self._worker.is_in_doubt) and (flows := candidates()):
                    yield from self._give_way()
                    self._news.clear()
                    self._span_news.clear()
                    spans.take()
                    self._notice_letters(letters)
                    if pauses.take() or flows != self._candidates:
                        self._candidates, self._next_review = flows, 0
                    self.turn_began = self._clock.monotonic()
                    is_busy = yield from self.turn(flows)
                    if self._worker.state == "paused":
                        return
                    if is_busy:
                        yield 0
                    else:
                        yield from self._rest()
        finally:
            self._end_turnaround()
            self._batches.close()
            for delivery in self.active:
                delivery.close()

    def _notice_letters(self, letters: Changes) -> None:
        try:
            ids = letters.take()
        except SlowConsumer:  # the next run opens the flows again, and they look for their letters
            raise Interrupted from None
        for each in self.active if ids else ():
            each.failures.notice_letters(ids)

    def _give_way(self) -> Steps[None]:
        if (pause := self._rested_at - self._clock.monotonic()) > 0:
            self._end_turnaround()
            yield pause
        if "critical" not in self._tiers:
            yield from self._worker.yield_to_critical()

    def _rest(self) -> Steps[None]:
        self._end_turnaround()
        seconds, next_batch = self._next_review - self._clock.monotonic(), self._next_batch - self._clock.monotonic()
        if next_batch > 0:  # only an operator's request would make a difference
            yield min(WAKE / 2, next_batch)
            seconds = min(seconds, next_batch) - WAKE / 2
        elif any(each.is_unfinished for each in self.active):
            seconds = min(seconds, WAKE)
        if self._batches.has_met_open_span:
            with self._span_news.passed_on_to(self._news):
                yield 0 if self._span_news.is_set else Wait(self._news, seconds)
        else:
            yield Wait(self._news, seconds)

    def turn(self, candidates: Sequence[Delivery]) -> Steps[bool]:
        """Deliver what is due in those of the flows that may write.  Returns whether to go on at once."""
        if self._clock.monotonic() < self._next_review:
            return (yield from self._deliver_due(self._with_news))
        self._review(candidates)
        return (yield from self._deliver_due(lambda: self._batches.taking_part(self.active, self.active)))

    def _with_news(self) -> Sequence[Delivery]:
        """The flows of a turn between two reviews.  None, if one of them has to wait now: that calls for a review."""
        with_news = [each for each in self.active if each.news.is_set or each.is_unfinished]
        if with_news:
            self._news_at = self._clock.monotonic()
            # Reviews get rare in a quiet hub, and the order of writes relies on what the last one has found.
            self._next_review = min(self._next_review, self._reviewed_at + self._review_seconds)
            if self._news_at >= self._next_review:
                return []
        flows = self._batches.taking_part(self.active, with_news)
        if not any(each.reason_to_wait() for each in flows):
            return flows
        self._next_review = 0
        return []

    def _review(self, candidates: Sequence[Delivery]) -> None:
        """Decide which flows may write."""
        # One read, so that flows which are paused together do not part.
        pauses = self._context.store.rows.packed(state.PAUSED, [each.flow.name for each in candidates])
        paused = {each for each, pause in zip(candidates, pauses, strict=True) if pause is not None}
        for each in candidates:
            if each not in paused:
                each.settle()
        surveys = [each.survey() for each in candidates if each not in paused]
        own = {each: reason for each in candidates if (reason := each.reason_to_wait())}
        held = self._batches.reasons_to_wait(candidates, own, paused)
        opened, active = set(self.active), [each for each in candidates if each not in held and each not in paused]
        for each in opened.difference(active):
            each.close()
        self.active = active
        for each in candidates:
            each.was_left_out |= each in paused
            if each in paused:
                each.worker.show_paused()
            else:
                each.worker.wait_for(held.get(each))
        for each in active:
            if each not in opened:
                each.open(self._news)
        is_waiting = bool(held.keys() - paused) or not all(each.first_copy.is_done for each in active)
        now = self._reviewed_at = self._clock.monotonic()
        if is_waiting or any(each.news.is_set or each.is_new or each.is_unfinished for each in active):
            self._news_at = now
        self._next_review = now + (self._seconds_to_review(now, is_waiting=is_waiting) if all(surveys) else 0)

    def _seconds_to_review(self, now: float, *, is_waiting: bool) -> float:
        if is_waiting:
            return max(self._review_seconds / WAITING_REVIEWS, WAKE / 4)
        return max(self._review_seconds, min(IDLE_SHARE * (now - self._news_at), self._idle_review_seconds))

    def _deliver_due(self, choose: Callable[[], Sequence[Delivery]]) -> Steps[bool]:
        if not (flows := choose()):
            return False
        for delivery in flows:
            yield from delivery.do_chores()
        self._batches.prepare_turn()
        asked, takes_changes = self._clock.time(), self._takes_changes()
        with self._batches.lock:
            # Again, since a transaction that was committed meanwhile may concern further flows.
            if not (flows := flows if len(flows) == len(self.active) else choose()):
                return False
            dues = {each: each.begin_turn() for each in flows}
            renaming, pieces = self._batches.find(dues, takes_changes=takes_changes)
        self._note_found(dues)
        with self._before_sending(piece.batch for piece in pieces or () if piece.batch):
            for delivery, due in dues.items():
                if due.pages is not None:
                    yield from self._deliver_pages(delivery, due, due.pages)
        if renaming and (yield from self._move_rows(dues, renaming)):
            yield LINGER
            return True
        for piece in self._batches.pieces(dues) if pieces is None else pieces:
            yield from self._deliver(dues, piece)
        self._commit(dues, asked)
        for piece in self._batches.cures(dues):
            yield from self._attempt(dues, piece, defaultdict(Counter))
        if takes_changes and "batch" in self._tiers and all(due.is_all for due in dues.values()):
            self._next_batch = self._clock.monotonic() + self._every
        if any(due.has_more for due in dues.values()) or sum(len(due.keys) for due in dues.values()) >= LARGE_BATCH:
            return True
        if any(due.keys for due in dues.values()):
            yield self._linger()
        return False

    def _move_rows(self, dues: Dues, renaming: Sequence[Delivery]) -> Steps[bool]:
        """Return whether the turn ends with the moves, and leaves all its records to the next."""
        self._go_on(dues)  # a cascade must not reach a table that has had to wait since the flows were chosen
        has_written = any(due.pages is not None for due in dues.values())
        for piece in self._batches.before_moves(dues, renaming):
            has_written = True
            yield from self._deliver(dues, piece)
        for delivery in renaming:
            yield from delivery.move_rows(dues[delivery])
        for delivery in reversed(renaming) if any(each.is_blocked for each in renaming) else ():
            yield from delivery.move_rows(dues[delivery], clears=True)
        return self._batches.after_moves(dues, has_written=has_written)

    def _takes_changes(self) -> bool:
        """Otherwise a turn only answers requests."""
        return self._clock.monotonic() >= self._next_batch

    def _linger(self) -> float:
        return LINGER if self._tiers == {"normal"} else 0

    def _note_found(self, dues: Dues) -> None:
        """Other work stands back for the critical flows that have a backlog."""
        if "critical" in self._tiers and not self._worker.failures and _has_backlog(dues):
            critical = (each.flow for each in dues if each.flow.tier == "critical")
            self._context.backpressure.note_behind(flow.name for flow in critical if not flow.rate)

    def _commit(self, dues: Dues, asked: float) -> None:
        self._batches.advance(dues)
        for delivery, due in dues.items():
            delivery.end_turn(due, asked)
            if delivery.worker.failures:
                delivery.worker.succeeded()
        if "critical" in self._tiers and not _has_backlog(dues):
            self._context.backpressure.note_idle(each.flow.name for each in self.active)

    def _deliver(self, dues: Dues, piece: Piece) -> Steps[None]:
        """Return once each record is delivered or a dead letter.  Every attempt sends the record as it is then."""
        attempts = {each.flow.name: due.attempts.copy() for each, due in dues.items()}
        while True:
            piece, delay = yield from self._attempt(dues, piece, attempts)
            if not piece.keys:
                return
            self._stand_by(dues)
            yield delay

    def _deliver_pages(self, delivery: Delivery, due: Due, pages: WholePages) -> Steps[None]:
        yield 0
        if delivery.replication.holds_all:
            yield from self._wait_for_replication({delivery: due}, delivery)
        self._go_on([delivery])
        self._prepare_write([delivery.flow.resource])
        if delivered := pages.write(self._worker.connector, due):
            self._context.stats.count(delivery.flow.name, "out", "delivered", delivered)
            self._batches.note_pages_written()

    def _attempt(self, dues: Dues, piece: Piece, attempts: dict[str, Counter[str]]) -> Steps[tuple[Piece, float]]:
        """Plan, write and confirm.  Returns what to try again, and the seconds to wait before."""
        if piece.batch is None:
            yield max(self._rested_at - self._clock.monotonic(), 0)
            self._go_on(dues)
            piece.batch = self._batches.batch(dues, attempts)
        batch = piece.batch
        with self._before_sending([batch]):
            yield from self._plan(dues, piece, batch)
        for part in batch.parts.values():
            yield from part.delivery.writer.keep_rate(len(part.items))
        with closing(batch):
            yield from self._write_until_answered(dues, batch)
        outcome = self._confirm(batch, attempts)
        self._batches.note_written(batch)
        return outcome

    def _write_until_answered(self, dues: Dues, batch: Batch) -> Steps[None]:
        while True:
            with self._before_sending([batch]):
                yield from self._await_standby(dues, batch)
                if self._batches.is_outdated(batch):
                    raise Interrupted
            self._write(batch)
            self._rested_at = self._clock.monotonic() + batch.pause
            if not batch.is_postponed:
                return
            with self._before_sending([batch]):
                if self._batches.sets_aside(batch):
                    raise Interrupted
                self._stand_by(dues)
                yield batch.pause
                self._go_on(dues)

    @contextmanager
    def _before_sending(self, batches: Iterable[Batch]) -> Iterator[None]:
        """Take back planned batches if the turn ends here.  A gap would otherwise seem to hide their rows' deletion."""
        try:
            yield
        except (Interrupted, Unavailable):
            if not self._worker.stopping:  # otherwise a successor may be writing the links
                for batch in batches:
                    batch.give_up(is_undone=True)
            raise

    def _confirm(self, batch: Batch, attempts: dict[str, Counter[str]]) -> tuple[Piece, float]:
        """Store the batch's results.  Returns what to try again, and the seconds to wait before.

        Two-way flows are confirmed under one hold of the lock.  Otherwise each would wait for it separately, behind a
        further page of the stream.
        """
        again, delay = Piece(is_retry=True), 0.0
        parts = {flow: part for flow, part in batch.parts.items() if part.items}
        needs_lock = any(isinstance(part.delivery.planner, TwoWay) for part in parts.values())
        if needs_lock and sum(len(part.items) for part in parts.values()) >= LARGE_BATCH:
            self._context.backpressure.begin_turnaround(self._worker)
        with self._batches.lock if needs_lock else nullcontext():
            for flow, part in parts.items():
                results = [part.results[item.write.key] for item in part.items]
                keys, wait = part.delivery.confirm(part.items, results, attempts[flow], part.repeated)
                if keys:
                    again.keys[flow], again.forced[flow] = keys, [key for key in keys if key in part.repeated]
                delay = max(delay, wait)
        return again, delay

    def _plan(self, dues: Dues, piece: Piece, batch: Batch) -> Steps[None]:
        """A flow whose plan is postponed names its reason, but stays `running`: most such waits last only a moment."""
        with ExitStack() as waits:
            while (postponed := _add_keys(piece, batch)) is not None:
                delivery, postponement = postponed
                if delivery.worker.waits.current is None:
                    waits.callback(delivery.worker.waits.note, None)
                delivery.worker.waits.note(postponement.reason)
                self._stand_by(dues)
                yield from postponement.steps or [LINGER]
                self._go_on(dues)

    def _await_standby(self, dues: Dues, batch: Batch) -> Steps[None]:
        """The parts have one system, so one confirmation serves them all."""
        if not (parts := [part for part in batch.parts.values() if part.awaits_standby]):
            return
        yield from self._wait_for_replication(dues, parts[0].delivery)
        for part in parts:
            part.awaits_standby = False

    def _wait_for_replication(self, dues: Dues, delivery: Delivery) -> Steps[None]:
        with closing(delivery.replication.wait()) as rests:
            for rest in rests:
                self._stand_by(dues)
                yield rest
                self._go_on(dues)

    def _write(self, batch: Batch) -> None:
        with self._before_sending([batch]):
            self._prepare_write(batch.resources, batch)
        batch.write(lambda: self._worker.connector)

    def _prepare_write(self, resources: list[str], batch: Batch | None = None) -> None:
        self._end_turnaround()
        if resources and self._before_write and self._worker.stand_in is None:  # which leaves it to the joint writer
            defers = batch is not None and batch.may_be_one_request(self._worker.connector)
            if (deferred := self._before_write(self._worker.connector, resources, defers=defers)) and batch:
                batch.deferred_look = deferred

    def _stand_by(self, dues: Dues) -> None:
        """Other work need not stand back while these flows wait."""
        self._context.backpressure.note_idle(each.flow.name for each in dues)
        self._end_turnaround()

    def _end_turnaround(self) -> None:
        self._context.backpressure.end_turnaround(self._worker)

    def _go_on(self, flows: Iterable[Delivery]) -> None:
        if self._worker.stopping or any(each.worker.paused or each.reason_to_wait() for each in flows):
            raise Interrupted


def _add_keys(piece: Piece, batch: Batch) -> tuple[Delivery, Postponement] | None:
    """Plan the piece's records in the batch, up to the first flow whose plan is postponed."""
    for by_flow in piece.forced, piece.repeats, piece.keys:
        for flow, keys in by_flow.items():
            part, force = batch.parts[flow], by_flow is piece.forced
            with batch.planning_late(part, keys, force=force) if piece.is_retry else nullcontext(keys) as unchanged:
                if postponement := part.add(unchanged, force=force, is_repeat=by_flow is piece.repeats):
                    return part.delivery, postponement
    return None


def _has_backlog(dues: Dues) -> bool:
    """Return whether any flow has a backlog of changes.  Requests do not count."""
    return any(due.has_more and not due.is_all for due in dues.values())
