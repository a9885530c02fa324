"""One flow's stages: plan, write and confirm.  The loop in `loop.py` decides when they run."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Result, Unavailable, Write
from crdtsync.hub.connectors import connector_class
from crdtsync.hub.mapping.pages import Item, Plan
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.work import Work
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import Worker, backoff
from crdtsync.hub.stages.gate.gate import WITHHELD, Gate
from crdtsync.hub.stages.gate.survey import Surveyor
from crdtsync.hub.stages.inbound.rereads import fetch
from crdtsync.hub.stages.inbound.source import Source
from crdtsync.hub.stages.outbound.carried_rows import CarriedRows, Positions
from crdtsync.hub.stages.outbound.doomed_rows import doomed_refs
from crdtsync.hub.stages.outbound.dues import Due, DueSource
from crdtsync.hub.stages.outbound.failures import Failures
from crdtsync.hub.stages.outbound.first_copy import FirstCopy
from crdtsync.hub.stages.outbound.giving_way import send_or_queue
from crdtsync.hub.stages.outbound.moves import Mover
from crdtsync.hub.stages.outbound.numbers import Numbers
from crdtsync.hub.stages.outbound.old_files import OldFiles
from crdtsync.hub.stages.outbound.one_way import OneWay, RowSource, note_listed_rows
from crdtsync.hub.stages.outbound.replication import Replication
from crdtsync.hub.stages.outbound.two_way import TwoWay
from crdtsync.hub.stages.outbound.weights import fitting, fitting_one_call
from crdtsync.hub.stages.outbound.writer import Writer
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.runs import Runs
from crdtsync.hub.store.pii import masked
from crdtsync.hub.tasks.lifecycle import conditions
from crdtsync.hub.tasks.lifecycle.conditions import Check, Reason, first_reason
from crdtsync.hub.tasks.steps import Signal, Steps

if TYPE_CHECKING:
    from crdtsync.hub.stages.tracing.outbound import DeliverySpans

log = logging.getLogger("crdtsync.hub")

MOVING_SECONDS = 0.5  # of renames between two batches of other records
PLACES_MAX = 1_000  # that a turn reads under the pipeline's lock, to see whether all moves have ended
STALE_ROUNDS = 3  # then a record that keeps changing in the system waits for the next batch
OUTCOMES = {"ok": "delivered", "retry": "retried", "stale": "retried", "rejected": "dead"}  # by a result's status


class Interrupted(Exception):
    """A turn ends in the middle of a batch, as when the worker is stopped or paused.  What it took is due again."""


class Postponement(NamedTuple):
    """A plan needs something that has yet to come.  The loop plans again after `steps`, or else after a moment."""

    reason: Reason
    steps: Steps[None] | None = None


class FlowUnavailable(Unavailable):
    """A call for one flow has failed.  Its table may be at fault, or the whole system."""

    def __init__(self, flow: str, error: Unavailable) -> None:
        super().__init__(str(error), retry_after=error.retry_after)
        self.flow = flow


class Planner(Protocol):
    """Turns keys into items, and stores what became of those.  `OneWay` has the rules of the methods."""

    failures: Failures

    def plan(self, keys: Sequence[str], *, force: bool = False, earlier: Plan | None = None) -> Plan: ...

    def sending(self, items: list[Item]) -> None: ...

    def unanswered(self, items: list[Item]) -> None: ...

    def confirm(self, items: list[Item], results: list[Result], attempts: Counter[str]) -> None: ...


@dataclass
class FlowParts:
    """What a `Delivery` is built from.  A feature can replace a part, or add to the lists."""

    pipeline: Pipeline
    route: Route
    source: Source  # of its system
    worker: Worker  # which has its connector and its status
    first_copy: FirstCopy
    planner: Planner
    dues: DueSource
    is_ordered: bool  # it is written in transactions
    checks: list[Check]  # it writes nothing while one of these gives a reason
    chores: list[Callable[[], Steps[bool]]]  # they run before each of its turns, and return whether they have more
    numbers: Numbers | None = None  # of its system


class Delivery:
    """Only one loop at a time uses it."""

    def __init__(self, parts: FlowParts) -> None:
        pipeline, route, flow = parts.pipeline, parts.route, parts.route.flow
        self.route, self.flow, self.worker, self.first_copy = route, flow, parts.worker, parts.first_copy
        self.dues, self.failures = parts.dues, parts.planner.failures
        self.size, self.is_ordered = flow.records_at_once, parts.is_ordered
        self.news = Signal()
        self.on_written: Callable[[list[str]], None] | None = None  # it gets the keys, while a verification needs them
        self.is_new = True  # it has not had a turn since it was opened
        self.is_unfinished = False  # it needs another turn even without news
        self.was_left_out = False  # since it has last delivered all that was due: it was paused, or set apart
        self.runs = Runs(pipeline.state, flow, "out", route.fingerprint) if flow.schedule else None
        self._deliveries = parts.worker.context.progress.deliveries
        self._note_delivered(self.runs.last.covered if self.runs else 0.0)
        # Its plans read only the store, so that they can be made under the pipeline's lock.
        self.plans_at_once = route.two_way and route.exact and "poll" not in parts.source.workers
        self.plans_at_once |= flow.has_subset and not route.two_way  # it has no window to rewind to
        self._parts, self._pipeline, self.planner, self.source = parts, pipeline, parts.planner, parts.source
        self.numbers = parts.numbers
        self._numbers = self.numbers if self.numbers and self.numbers.covers(flow) else None  # for each delivery
        self.gate = Gate(pipeline, self.worker.context.witnesses, route, lambda: self.first_copy.is_done)
        self.writer = Writer(route, self.gate, self.failures, self.worker, parts.source)
        self.replication = Replication(pipeline, route, self.worker)
        self.mover: Mover | None = None
        if route.moves_rows and isinstance(parts.planner, OneWay | TwoWay):
            self.mover = Mover(pipeline, route, parts.planner, parts.worker, parts.source)
        note_own = partial(note_listed_rows, pipeline.state, flow.name)
        self._surveyor = Surveyor(pipeline.state, route, note_own, can_list=flow.name in parts.source.surveyed)
        self._old_files = OldFiles(flow, self.worker, self.failures) if route.purges else None
        self._spans = _spans_of(pipeline, route)
        # Until it is false, the flow's first copy takes pages of new records whole; see `ordered/whole_pages.py`.
        is_plain = isinstance(parts.planner, OneWay | TwoWay) and not (flow.dry_run or flow.has_subset or self._spans)
        self.takes_whole_pages = is_plain and flow.creates and self.first_copy.is_new
        self._has_noted_first_copy = self._is_moving = self._has_places = self._has_chores = False
        self._is_sending_apart = False
        self._postponed: tuple[list[str], Plan] | None = None  # a plan whose reads are under way, with its keys
        self._requested = Due()  # what an earlier turn has taken, and left to the next

    @property
    def writes_present(self) -> bool:
        """Whether it keeps transactions whole by planning all due records at one moment, as they are then."""
        return self.plans_at_once and self.first_copy.is_done

    @property
    def is_mirror(self) -> bool:
        return isinstance(self.planner, OneWay) and self.planner.is_mirror

    def _note_delivered(self, until: float) -> None:
        """Every change that was stored before this time is delivered or a dead letter."""
        self.delivered_until = until
        self._deliveries.advance(self.flow.name, until)

    # -- before and after a turn

    def survey(self) -> bool:
        """Go on noting the rows that the target has, if it is new to the hub.  Returns whether that is done."""
        if self._surveyor.is_done:
            return True
        with self._blamed():
            self._surveyor.advance(lambda: self.worker.connector)
        self.worker.waits.note_progress()
        return self._surveyor.is_done

    def settle(self) -> None:
        """Find out what has become of earlier deliveries to its system.  A failure is that of all flows."""
        if self.numbers is not None and (self._numbers is not None or self.has_open_moves):
            self.numbers.settle(self.worker)

    def reason_to_wait(self) -> Reason | None:
        """None if it may write now."""
        if not self._surveyor.is_done:
            return conditions.SURVEY.about(self.flow.system)
        return first_reason(self._parts.checks)

    def open(self, on_news: Signal) -> None:
        self.news, self.is_new = Signal(on_news), True
        self.dues.open(self.news)
        self.failures.look_for_letters()

    def close(self) -> None:
        if self._numbers is not None:
            self._numbers.note_unanswered(self.flow)
        self._postponed, self._requested = None, Due()
        self.worker.context.backpressure.note_idle([self.flow.name])
        self.dues.close()

    def do_chores(self) -> Steps[None]:
        self._has_chores = False
        for chore in self._parts.chores:
            with self._blamed():
                self._has_chores |= yield from chore()

    def begin_turn(self) -> Due:
        self.news.clear()
        if self._old_files is not None:
            self._old_files.begin_turn()
        due, self._requested = self._requested, Due()
        due.began, due.last_closed = self._pipeline.clock.time(), self._pipeline.state.rows.get(state.LAST_CLOSED)
        self.dues.take_requests(due)
        self.failures.replayed = due.replayed
        return due

    def postpone(self, due: Due, keys: list[str], attempts: Counter[str], *, force: bool) -> None:
        """Leave records to the next turn.  The flow's stored position and its requests stay until then."""
        if not keys:
            return
        later = self._requested
        known = later.forced if force else later.keys
        known[:] = dict.fromkeys([*known, *keys])
        later.replayed = due.replayed
        later.attempts |= Counter({key: attempts[key] for key in attempts.keys() & keys})
        due.is_partial, due.is_all, self.is_unfinished = True, False, True

    @property
    def has_postponed(self) -> bool:
        return bool(self._requested.keys or self._requested.forced)

    def postpone_all(self, due: Due) -> None:
        self.postpone(due, due.forced, due.attempts, force=True)
        self.postpone(due, due.keys, due.attempts, force=False)
        due.keys, due.forced, self.is_unfinished = [], [], True

    def end_turn(self, due: Due, asked: float) -> None:
        """All of `due`, which was taken after the time `asked`, is delivered."""
        self._note_confirmed()
        if not due.is_partial:
            self.dues.commit()
        self.is_new = False
        if self.mover is not None and self.mover.freed and not self.has_postponed:
            self.mover.delivered(due.keys if due.is_partial else self.mover.freed)
        if self.mover is not None and due.is_all:
            self.mover.release_deletions(due.carried)
        if self._old_files is not None and due.is_all:
            with self._blamed():
                self._old_files.purge_if_due()
        if due.is_all and not self._is_moving:
            self._note_delivered(asked)
            self.was_left_out = False
        elif due.share is not None and due.share.taken and not self._is_moving:
            self._note_delivered(max(self.delivered_until, min(due.share.taken[-1].page.committed, asked)))
        self.first_copy.note(self.delivered_until)
        if self.first_copy.is_done and not self._has_noted_first_copy:
            self._surveyor.note_delivered()
            self._has_noted_first_copy = True
        due.has_more |= self._is_moving or self._has_chores
        is_done = due.is_all and not (due.has_more or due.may_have_more)
        self.is_unfinished = not is_done or self._has_places or self.failures.may_be_cured

    # -- renames

    @property
    def has_open_moves(self) -> bool:
        """Whether the places may lack moves that a transaction has made in its database."""
        return self.mover is not None and self.numbers is not None and self.numbers.moves.are_open

    @property
    def has_moves(self) -> bool:
        """Whether any of its rows may be on the way to another key.  A place outlasts its move until a delivery."""
        if self.mover is None or not (places := Places(Work(self._pipeline.state), self.route)).any:
            return False
        keys = list(islice(places.all_keys(), PLACES_MAX + 1))
        return not self.writes_present or len(keys) > PLACES_MAX or any(map(places.is_moving, keys))

    @property
    def has_moves_under_way(self) -> bool:
        """Whether another call of `move_rows` can get further than the last."""
        return self._is_moving or (self.mover is not None and self.mover.awaits_echoes)

    @property
    def has_waiting_removals(self) -> bool:
        """Whether a deleted record's row keeps its key until the flows below have delivered."""
        return self.mover is not None and self.mover.has_waiting_removals

    def moving_keys(self, due: Due) -> set[str]:
        """Return the due keys that cannot be written before a move has ended."""
        places = Places(Work(self._pipeline.state), self.route)
        return set(filter(places.is_moving, places.among([*due.keys, *due.forced])))

    def notice_renames(self, due: Due) -> bool:
        """Return whether any of the flow's rows may have to change its key."""
        if self.mover is None:
            return False
        self._pipeline.follow_renames()
        places = Places(Work(self._pipeline.state), self.route)
        self._has_places = places.any or self._is_moving
        if self._has_places:
            self.mover.review(places)
            self.mover.notice(places.among(due.keys))
            self.mover.notice(places.among(due.forced), force=True)
        return self._has_places

    def carried_rows(self, references: Sequence[Positions]) -> CarriedRows | None:
        """For a parent's flow, whose key this one's holds at these positions."""
        if self.mover is None or self.flow.is_keyless:
            return None
        return CarriedRows(self._pipeline, self.route, references, self.mover)

    @property
    def is_blocked(self) -> bool:
        """Whether a deleted row that its parent has carried along is in the way of a record."""
        return self.mover is not None and self.mover.is_blocked

    def move_rows(self, due: Due, *, clears: bool = False) -> Steps[None]:
        """Carry out renames for a while.  The records that have waited for them become due.

        With `clears`, the deleted rows that parents have carried along do not wait for the end of the turn.
        """
        assert self.mover is not None
        self._has_places = True
        if clears:
            self.mover.release_deletions()
        clock = self._pipeline.clock
        deadline = clock.monotonic() + MOVING_SECONDS
        with self._sending_apart():
            self._is_moving = yield from self.mover.advance(due.carried, due.related)
            while self._is_moving and clock.monotonic() < deadline:
                if self.reason_to_wait() or self.worker.stopping:
                    break
                self._is_moving = yield from self.mover.advance(due.carried, due.related)
        self.take_moved(due)

    def divert_rows(self, moves: Mapping[str, str], below: Sequence[CarriedRows]) -> Steps[None]:
        """Give rows other keys, by their present ones, until their parents have moved."""
        if self.mover is not None:
            self._has_places = self.is_unfinished = True
            with self._sending_apart():
                yield from self.mover.divert(moves, below)

    def leave_to_mover(self, deleted: list[str]) -> None:
        """Have the rows of deleted records removed by the mover, which first spares the rows below that are to stay."""
        if self.mover is not None and not self.flow.is_keyless:
            self.mover.take_removals(deleted)
            self._has_places = self.is_unfinished = True

    def write_interim(self, items: list[Item]) -> None:
        """Commit writes that are not their records' state.  Only a two-way flow notes them, to know their echoes."""
        with self._sending_apart():
            try:
                results = send_or_queue(self.worker.connector, self.writer.send, items)
            except Exception:
                self.unanswered(items)
                raise
            if self.route.two_way:
                self.planner.confirm(items, results, Counter())

    def take_places(self, due: Due, keys: list[str]) -> None:
        """Make the keys due that have a place, in a turn whose transaction makes all moves."""
        assert self.mover is not None
        self.mover.note_due(keys)
        self._has_places, self._is_moving = True, False
        due.keys = list(dict.fromkeys([*due.keys, *keys]))

    def take_moved(self, due: Due) -> None:
        """Make the records due whose moves have ended."""
        assert self.mover is not None
        due.created = due.created - self.mover.inherited
        if self.mover.freed:
            due.keys = list(dict.fromkeys([*due.keys, *self.mover.freed]))

    # -- plan

    def plan(
        self, keys: Sequence[str], rows: RowSource | None, planned: list[Item], *, force: bool
    ) -> list[Item] | Postponement:
        """`rows` reads the records of a one-way flow.  `planned` are items still under way."""
        if not (planned and self.route.two_way):
            return self._plan(keys, rows, force)
        with self._pipeline.lock if self.plans_at_once else nullcontext():
            items = self._plan(keys, rows, force)
            if not isinstance(items, Postponement):
                self._pipeline.in_flight.items[self.route.link_prefix] = [*planned, *items]
        return items

    def _plan(self, keys: Sequence[str], rows: RowSource | None, force: bool) -> list[Item] | Postponement:
        postponed, self._postponed = self._postponed, None
        if postponed is not None and postponed[0] == list(keys):
            plan = self.planner.plan(keys, force=force, earlier=postponed[1])
        elif rows is not None and isinstance(self.planner, OneWay):
            plan = self.planner.plan(keys, force=force, read=rows)
        else:
            for route, refs in doomed_refs(self._pipeline, self.route, keys):
                self._read_again(route.flow, refs)
            plan = self.planner.plan(keys, force=force)
        if plan.waits_for is not None:
            return Postponement(plan.waits_for)
        if self.mover is not None and plan.placed:
            self.mover.notice(plan.placed, force=force)
            self._has_places = True
            self.news.set()
        if plan.refs or plan.catch_up:
            if postponement := self._read_first(keys, plan):
                return postponement
            plan = self.planner.plan(keys, force=force, earlier=plan)
        if self.flow.dry_run:
            self._log_dry_run(plan.items)
            return []
        if plan.items:
            self.planner.sending([item for item in plan.items if not item.error])
        return plan.items

    def _read_first(self, keys: Sequence[str], plan: Plan) -> Postponement | None:
        """Make the reads that a plan asks for.  The plan is postponed for those that another task makes."""
        source = self.source
        self._read_again(self.flow, plan.refs)
        if plan.catch_up and source.polls_orders(self.flow):
            self._postponed = list(keys), plan
            poll = source.poll(self.worker, "Stock is corrected only after reading the orders")
            return Postponement(conditions.ORDERS.about(self.flow.system), poll)
        return None

    def _read_again(self, flow: Flow, refs: Sequence[Any]) -> None:
        if refs:
            with self._blamed():
                if self.worker.connector.can("fetch"):
                    self.source.take_fetched(flow, fetch(self.worker.connector, flow, refs))

    def _log_dry_run(self, items: list[Item]) -> None:
        flow = self.flow
        for item in items:
            what = "delete" if item.write.deleted else f"write {masked(item.values)!r:.2000} to"
            log.info("%s (dry run) would %s %s:%s", flow.name, what, flow.entity, item.write.key)
        self._pipeline.stats.count(flow.name, "out", "dry_run", len(items))

    # -- write

    def fitting(self, keys: Sequence[str]) -> int:
        """How many of the first records go into one call of the connector; at least one."""
        is_cache = connector_class(self._pipeline.config.systems[self.flow.system].type).keeps_only_copies
        fits = fitting_one_call if self.is_ordered or is_cache else fitting
        return fits(self._pipeline.state.rows, self.flow.entity, keys[: self.size])

    def calls(self, items: list[Item]) -> Iterator[list[Item]]:
        """The items of each call of the connector."""
        keys, start = [item.write.key for item in items], 0
        while start < len(items):
            end = start + self.fitting(keys[start : start + self.size])
            yield items[start:end]
            start = end

    def traced(
        self, keys: Iterable[str], items: list[Item], attempts: Counter[str], *, force: bool
    ) -> AbstractContextManager[None]:
        """Around all calls of `send` that take effect together."""
        if self._spans is None:
            return nullcontext()
        self._spans.start(list(keys), [item.write for item in items], attempts, force)
        return self._spans.sending(len(items)) if items else nullcontext()

    def send(self, items: list[Item]) -> list[Result]:
        """Raises FlowUnavailable and TransactionRefused."""
        with self._sending():
            return self.writer.send(items)

    def rewrite(self, items: list[Item]) -> list[Result]:
        """Write a mirror's rows as one set.  Raises like `send`."""
        with self._sending():
            return self.writer.rewrite(items) if items else []

    def already_written(self, writes: Sequence[Write]) -> set[str]:
        """Return the keys whose rows are as one of the writes would leave them.  Raises FlowUnavailable."""
        with self._blamed():
            return self.gate.already_written(self.worker.connector, writes)

    def writes_for(self, items: list[Item]) -> list[Write] | None:
        """Prepare items that are sent together with those of other flows.  Raises like `send`."""
        with self._sending():
            return self.writer.writes_for(items)

    def send_new_rows(self, writes: Sequence[Write]) -> bool:
        """Unless it returns True, undo the transaction.  Raises like `send`."""
        with self._sending():
            return self.writer.send_new_rows(writes)

    @property
    def has_sent_no_commit(self) -> bool:
        """Return whether a write that has just failed is known to have left nothing.  Ask before `unanswered`."""
        return self._numbers is not None and self._numbers.has_sent_no_commit(self.flow)

    def unanswered(self, items: list[Item], *, is_undone: bool = False) -> None:
        """`is_undone`: the system is known not to have applied them."""
        if self._numbers is not None:
            self._numbers.note_unanswered(self.flow)
            self.source.note_failed_write(self.flow)
        sent = [item for item in items if not item.error]
        self.planner.unanswered(sent)
        if is_undone and isinstance(self.planner, TwoWay):
            self.planner.take_back_creations(sent)

    @contextmanager
    def _sending(self) -> Iterator[None]:
        with self._blamed():
            if self._numbers is not None:
                self._numbers.note_sending(self.flow, self.worker)
            yield

    @contextmanager
    def _sending_apart(self) -> Iterator[None]:
        """Surround writes that store their own results.  In a table that refers to itself, these are nested."""
        is_nested, self._is_sending_apart = self._is_sending_apart, True
        try:
            with self._sending():
                yield
        finally:
            self._is_sending_apart = is_nested
        if not is_nested:
            self._note_confirmed()

    def _note_confirmed(self) -> None:
        if self._numbers is not None:
            self._numbers.note_confirmed(self.flow)

    @contextmanager
    def _blamed(self) -> Iterator[None]:
        try:
            yield
        except Unavailable as error:
            raise FlowUnavailable(self.flow.name, error) from error.__cause__ or error

    # -- confirm

    def confirm(
        self, items: list[Item], results: list[Result], attempts: Counter[str], repeated: set[str]
    ) -> tuple[list[str], float]:
        """(the keys to try again, seconds to wait before).  The `repeated` keys stand for no new change."""
        outcome = self._count_attempts(items, results, attempts)
        self.planner.confirm(items, results, attempts)
        self._note_confirmed()
        if self._spans:
            self._spans.end([item.write for item in items], results)
        self._measure(items, results, repeated)
        if (on_written := self.on_written) is not None:
            on_written([item.write.key for item, result in zip(items, results, strict=True) if result.status == "ok"])
        self.worker.succeeded()
        return outcome

    def _count_attempts(
        self, items: list[Item], results: list[Result], attempts: Counter[str]
    ) -> tuple[list[str], float]:
        """A result that has no attempt left becomes `rejected`."""
        again, delay, flow = [], 0.0, self.flow
        for index, result in enumerate(results):
            if result.status == "ok":
                continue
            key = items[index].write.key
            attempts[key] += 1
            # No later batch makes up for a single change.
            is_retry = result.status == "retry" or (result.status == "stale" and flow.deliver == "changes")
            if is_retry and attempts[key] >= flow.attempts:
                results[index] = Result("rejected", f"Gave up after {attempts[key]} attempts: {result.reason}")
            elif is_retry:
                again.append(key)
                delay = max(delay, result.retry_after, backoff(flow, attempts[key], self._pipeline.clock.random))
            elif result.status == "stale" and attempts[key] < STALE_ROUNDS:
                again.append(key)
                delay = max(delay, result.retry_after)
        return again, delay

    def _measure(self, items: list[Item], results: list[Result], repeated: set[str]) -> None:
        """A dead letter that is refused again does not count again."""
        stats, name, now = self._pipeline.stats, self.flow.name, self._pipeline.clock.time()
        counted = results
        if repeated and self.failures.may_be_cured:
            counted = [
                result
                for item, result in zip(items, results, strict=True)
                if not (result.curable and item.write.key in repeated)
            ]
        for status, number in Counter([result.status for result in counted if result is not WITHHELD]).items():
            stats.count(name, "out", OUTCOMES[status], number)
        if self.first_copy.is_copying:  # its rows are no changes, and the changes among them wait behind it
            return
        if self.runs is not None:  # a change is not late for having waited for its run
            return
        pairs: Iterable[tuple[Item, Result]] = zip(items, results, strict=True)
        if repeated:
            pairs = [(item, result) for item, result in pairs if item.write.key not in repeated]
        times, first = [item.write.time for item, result in pairs if result.status == "ok"], self.dues.measures_from
        stats.latency(name, "total", [now - changed_at for changed_at in times if changed_at >= first])


def _spans_of(pipeline: Pipeline, route: Route) -> DeliverySpans | None:
    if pipeline.spans is None or route.flow.dry_run:
        return None
    from crdtsync.hub.stages.tracing.outbound import DeliverySpans

    return DeliverySpans(pipeline.spans.tracer, pipeline.state, route.flow)
