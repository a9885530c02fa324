"""The main hub's writer for the partitions of a database's flows, which keeps a source's transactions whole.

In each *round* it holds the streams at a cut, and every partition plans all that it has to deliver.  The streams then
go on, while the writer sends the partitions' batches through its own connection, and commits them together.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import ExitStack, contextmanager, suppress

from crdtsync import errors
from crdtsync.hub.connector import Result, TransactionRefused, Unavailable
from crdtsync.hub.kit.delivery_numbers import DeliveryNumber, Sender
from crdtsync.hub.kit.row_locks import Locked
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.worker import WAKE, Worker, WorkerContext
from crdtsync.hub.stages.outbound.batches import BeforeWrite
from crdtsync.hub.stages.outbound.writer import ITEM_ERRORS
from crdtsync.hub.stages.partitions.dispatcher import PATIENCE_SECONDS
from crdtsync.hub.stages.partitions.exchange import Exchange
from crdtsync.hub.stages.partitions.remote import Participant
from crdtsync.hub.stages.partitions.seat import NUMBERED, Outcome, Request
from crdtsync.support.threads import ThreadPool

ANOTHER_FAILED = "A partition could not do its part of the transaction."


class _JointSender(Sender):
    """Holds the partitions' numbers for one transaction, and knows whether that has stored them."""

    has_stored = False

    @contextmanager
    def committing(self) -> Iterator[Sequence[DeliveryNumber]]:
        yield self.numbers
        self.has_stored = bool(self.numbers)


class JointWriter:
    """The database's failures are the partitions' to report and to back off from, as if they had written."""

    def __init__(
        self,
        context: WorkerContext,
        exchange: Exchange,
        system: str,
        flows: Sequence[Flow],
        before_write: BeforeWrite | None,
    ) -> None:
        self._before_write = before_write
        file = context.config.whole
        self._store, self._clock, self._exchange, self._system = context.store, context.store.clock, exchange, system
        self._flows = {flow.name: flow for flow in flows}
        self._partitions = {flow.name: file.entities[flow.entity].partitions for flow in flows}
        entities = {flow.entity for flow in flows}
        self._sources = {flow.system for flow in file.flows if flow.inbound and flow.entity in entities}
        self._gives_way = any(flow.inbound for flow in flows)  # an application writes to these tables
        self._seats: dict[int, Participant] = {}  # as far as they have been found
        self.worker = Worker(context, f"writer/{system}/partitions", self._run, system)

    def _run(self, worker: Worker) -> None:
        with ThreadPool(max(self._partitions.values()), f"hub round/{self._system}") as pool:
            deadline = self._clock.monotonic() + PATIENCE_SECONDS
            while not worker.stopping:
                try:
                    has_written = self._take_round(pool)
                except Unavailable as error:
                    self._seats.clear()
                    if self._clock.monotonic() > deadline:  # it does not back off, since that would delay a failover
                        worker.failed(Unavailable(f"A partition does not take part in transactions. {error}"))
                        deadline = self._clock.monotonic() + PATIENCE_SECONDS
                    worker.sleep(WAKE / 2)
                    continue
                worker.succeeded()
                deadline = self._clock.monotonic() + PATIENCE_SECONDS
                if not has_written:
                    self._exchange.cuts.wait_for_events(self._system, WAKE)

    def _take_round(self, pool: ThreadPool) -> bool:
        """Returns whether anything was written.  Raises Unavailable if a partition cannot take part."""
        wanted = [name for name in self._flows if not self._store.is_paused(name)]
        numbers = range(max((self._partitions[name] for name in wanted), default=0))
        if not (flows := self._ready_flows(pool, wanted, numbers)):
            self.worker.sleep(WAKE / 4)
            return False
        seats, round_id = [self._seats[number] for number in numbers], self._clock.unique_id()
        outcome = Outcome("failed", ANOTHER_FAILED)
        with self._exchange.cuts.round(self._system, self._sources, self.worker) as release_streams:
            # The pages that came before the cut can have stopped a flow, as by reporting a gap.
            if not (flows := self._ready_flows(pool, flows, numbers)):
                return False
            try:
                planned = list(pool.map(lambda seat: self._plan(seat, round_id, flows), seats))
                release_streams()
                writers = [seat for seat, has_planned in zip(seats, planned, strict=True) if has_planned]
                outcome, has_written = self._write(pool, writers, round_id)
            finally:
                list(pool.map(lambda seat: _end(seat, round_id, outcome), seats))
        return has_written

    def _ready_flows(self, pool: ThreadPool, wanted: list[str], numbers: range) -> list[str]:
        """Those that all partitions may write now."""
        readiness = list(pool.map(self._readiness, numbers))
        return [name for name in wanted if all(each.get(name, True) for each in readiness)]

    def _readiness(self, number: int) -> dict[str, bool]:
        if (seat := self._seats.get(number)) is None:
            self._seats[number], flows = self._exchange.find_seat(number, self._system)
        else:
            flows = seat.ready()
        while flows is None and not self.worker.stopping:
            flows = self._seats[number].ready()
        return dict.fromkeys(self._flows, False) if flows is None else flows

    def _plan(self, seat: Participant, round_id: str, flows: list[str]) -> bool:
        """Returns whether the partition stays in the round."""
        return self._awaited(seat, round_id, seat.begin(round_id, flows)).kind == "planned"

    def _awaited(self, seat: Participant, round_id: str, request: Request) -> Request:
        """Raises Unavailable if the partition has failed."""
        while request.kind == "working":
            if self.worker.stopping:
                raise Unavailable("The main hub is stopping.")
            request = seat.answer(round_id, None)
        if request.kind == "fail":
            raise Unavailable(ANOTHER_FAILED)
        return request

    def _write(self, pool: ThreadPool, seats: list[Participant], round_id: str) -> tuple[Outcome, bool]:
        """(the outcome, whether anything was sent to the database)"""

        def ask(seat: Participant, results: list[Result] | None) -> Future[Request]:
            return pool.submit(lambda: self._awaited(seat, round_id, seat.answer(round_id, results)))

        sender = _JointSender()
        try:
            has_sent = self._serve(seats, ask, sender)
            return Outcome("committed", NUMBERED if sender.has_stored else ""), has_sent
        except errors.Closed:
            raise
        except TransactionRefused as error:
            return Outcome("refused", error.reason), True
        except ITEM_ERRORS:  # each partition finds the item at fault by itself
            return Outcome("refused", "The connector has failed on a batch."), True
        except Exception as error:
            self.worker.disconnect()
            return Outcome("failed", self.worker.message_for(error)), True

    def _serve(
        self,
        seats: list[Participant],
        ask: Callable[[Participant, list[Result] | None], Future[Request]],
        sender: Sender,
    ) -> bool:
        """Carry out requests until every partition has asked to commit, or has left."""
        pending, has_begun = {ask(seat, None): seat for seat in seats}, False
        wait(pending)  # a partition may be awaiting its standby, and no transaction must be open for that long
        with ExitStack() as transaction:
            while pending:
                future = wait(pending, return_when=FIRST_COMPLETED).done.pop()
                seat, request = pending.pop(future), future.result()
                sender.numbers = [*sender.numbers, *request.numbers]
                if request.kind == "abort":
                    raise TransactionRefused("Another partition has given up the transaction.")
                if request.kind == "write":
                    if not has_begun:
                        resources = [flow.resource for flow in self._flows.values()]
                        if self._before_write is not None:
                            self._before_write(self.worker.connector, resources, defers=False)
                        transaction.enter_context(self._transaction(sender))
                        has_begun = True
                    pending[ask(seat, self._carry_out(request))] = seat
        return has_begun

    def _carry_out(self, request: Request) -> list[Result]:
        """The batches come in no order.  So after giving way to an application, each partition writes by itself."""
        connector, flow = self.worker.connector, self._flows[request.flow]
        try:
            if self._gives_way and connector.can("lock_rows"):
                connector.lock_rows([], queues=False, insists=False)
            return connector.write(flow, request.writes)
        except Locked as error:
            raise TransactionRefused(str(error)) if self._gives_way else error from None

    @contextmanager
    def _transaction(self, sender: Sender) -> Iterator[None]:
        """It commits the numbers that the partitions have added by then, so that each of them can fence it."""
        connector = self.worker.connector
        if connector.can("delivery_numbers"):
            connector.delivery_numbers().sender = sender
        try:
            with connector.transaction():
                yield
        finally:
            sender.numbers = ()


def _end(seat: Participant, round_id: str, outcome: Outcome) -> None:
    with suppress(Unavailable):  # the next round tells it that this one has failed
        seat.end(round_id, outcome)
