"""A partition's side of the rounds in which all partitions write to a database in one transaction.

The main hub asks which flows are `ready`, has them `begin`, and then answers one `Request` after another until it
tells the outcome with `end`.  See `outbound/ordered/joint.py`.
"""

from __future__ import annotations

import json
import queue
import threading
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Literal, NamedTuple

from crdtsync.hub.connector import Connector, Result, TransactionRefused, Unavailable, Write
from crdtsync.hub.kit.catalogue import Catalogue
from crdtsync.hub.kit.delivery_numbers import DeliveryNumber, DeliveryNumbers
from crdtsync.hub.kit.row_locks import Holders, RowLocks
from crdtsync.hub.kit.whole_rows import CascadedRows, WholeRow
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.partitions.inlet import WAIT_SECONDS

NUMBERED = "numbered"  # the `reason` of a commit that has stored the partitions' numbers


class Request(NamedTuple):
    """`working`: ask again.  `planned`: it has read its records.  `leave`: it has nothing for this transaction.

    `abort` undoes the transaction because of a row, and `fail` because the partition cannot do its part.
    """

    kind: Literal["working", "planned", "write", "commit", "leave", "abort", "fail"]
    flow: str = ""  # with `commit`, the `numbers` as JSON, as in 0.7.0
    writes: Sequence[Write] = ()

    @property
    def numbers(self) -> list[DeliveryNumber]:
        """Those that the transaction has to commit for the partition."""
        return [DeliveryNumber(*each) for each in json.loads(self.flow)] if self.kind == "commit" and self.flow else []


class Outcome(NamedTuple):
    """After `refused`, nothing has taken effect and each partition writes by itself.  After `failed`, nobody knows."""

    kind: Literal["committed", "refused", "failed"]
    reason: str = ""


class Round:
    """The partition's writer calls its methods."""

    def __init__(self, id: str, flows: Collection[str], is_stopping: Callable[[], bool]) -> None:
        self.id, self.flows, self._is_stopping = id, flows, is_stopping
        self.requests: queue.SimpleQueue[Request] = queue.SimpleQueue()
        self.replies: queue.SimpleQueue[list[Result] | Outcome] = queue.SimpleQueue()
        self.is_over = False  # for this partition
        self.has_stored_numbers = False

    def planned(self) -> None:
        self.requests.put(Request("planned"))

    def leave(self, kind: Literal["leave", "abort", "fail"] = "leave") -> None:
        if not self.is_over:
            self.is_over = True
            self.requests.put(Request(kind))

    def ask(self, request: Request) -> list[Result]:
        """Raises TransactionRefused and Unavailable."""
        self.requests.put(request)
        reply = self._next_reply()
        if not isinstance(reply, Outcome):
            return reply
        self.is_over = True
        if reply.kind == "refused":
            raise TransactionRefused(reply.reason)
        if reply.kind == "failed":
            raise Unavailable(reply.reason)
        self.has_stored_numbers = reply.reason == NUMBERED
        return []

    def _next_reply(self) -> list[Result] | Outcome:
        while not self._is_stopping():
            try:
                return self.replies.get(timeout=WAIT_SECONDS / 4)
            except queue.Empty:
                continue
        return Outcome("failed", "The partition is stopping.")


class JointConnector(Connector):
    """Its first transaction is a part of the round's.  Any later one is the partition's own."""

    def __init__(self, own: Connector, round: Round) -> None:
        super().__init__(own.system, own.flows, own.folder)
        self._own, self._round, self._is_joined = own, round, False
        vars(self)["has_json_null"] = own.has_json_null

    def can(self, method: str) -> bool:
        """The round's writer takes only writes and a commit, so it cannot undo a part of them."""
        return method not in ("deferring", "write_at_once") and self._own.can(method)

    def catalogue(self) -> Catalogue:
        return self._own.catalogue()

    def delivery_numbers(self) -> DeliveryNumbers:
        return self._own.delivery_numbers()

    def look_up(self, flow: Flow, writes: Sequence[Write]) -> list[WholeRow | None]:
        return self._own.look_up(flow, writes)

    def cascaded_rows(self, flow: Flow, writes: Sequence[Write]) -> Iterator[CascadedRows]:
        return self._own.cascaded_rows(flow, writes)

    def put_back(self, flow: Flow, contents: Sequence[Any]) -> list[Result]:
        return self._own.put_back(flow, contents)

    @contextmanager
    def transaction(self) -> Iterator[None]:
        if self._round.is_over:
            with self._own.transaction():
                yield
            return
        self._is_joined = True
        try:
            yield
            numbers = self.delivery_numbers().sender.delegate() if self.can("delivery_numbers") else ()
            self._round.ask(Request("commit", json.dumps(numbers) if numbers else ""))
            if numbers and self._round.has_stored_numbers:
                self.delivery_numbers().sender.note_stored(numbers)
        except Unavailable:
            self._round.leave("fail")
            raise
        finally:
            self._is_joined = False
            self._round.leave("abort")

    def lock_holders(self, held: RowLocks, seconds: float) -> Holders:
        return self._own.lock_holders(held, seconds)

    def lock_rows(self, wanted: Sequence[RowLocks], *, queues: bool, insists: bool) -> None:
        if not self._is_joined:
            self._own.lock_rows(wanted, queues=queues, insists=insists)

    def write(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        if self._is_joined:
            return self._round.ask(Request("write", flow.name, writes))
        if not self._round.is_over:  # a single write, for which the caller needs no transaction
            results: list[Result] = []
            try:
                with self.transaction():
                    results = self.write(flow, writes)
            except TransactionRefused:
                results = [result for result in results if result.is_committed]
            if len(results) == len(writes):
                return results
        return self._own.write(flow, writes)


class Seat:
    def __init__(self, is_stopping: Callable[[], bool]) -> None:
        self._changed, self._is_stopping = threading.Condition(), is_stopping
        self._readiness: Callable[[], dict[str, bool]] | None = None  # from when the writer sits down until a round
        self._round: Round | None = None
        self._is_new = False  # the writer has yet to take the round
        self._is_closed = False

    # -- for the partition's writer

    def sit(self, readiness: Callable[[], dict[str, bool]], timeout: float) -> Round | None:
        """Wait for a round.  `readiness` says which flows may write at the moment of its call."""
        with self._changed:
            if not self._is_new:
                self._readiness = readiness
                self._changed.notify_all()
            if not self._changed.wait_for(lambda: self._is_new, timeout):
                return None
            self._is_new = False
            return self._round

    def close(self) -> None:
        with self._changed:
            self._readiness = self._round = None
            self._is_closed = True
            self._changed.notify_all()

    # -- for the main hub.  These raise Unavailable

    def ready(self) -> dict[str, bool] | None:
        """By flow, whether it may write now.  None if the partition's writer is busy.  It ends any earlier round."""
        with self._changed:
            if self._round is not None:
                self._end(Outcome("failed", "The main hub has started again."))
            self._changed.wait_for(lambda: self._readiness is not None or self._is_closed, WAIT_SECONDS)
            if self._is_closed:
                raise Unavailable("Its writer has stopped.")
            readiness = self._readiness
        return None if readiness is None else readiness()

    def begin(self, round_id: str, flows: Collection[str]) -> Request:
        """Have these flows deliver all that is due."""
        with self._changed:
            if self._readiness is None:
                raise Unavailable("Its writer has stopped.")
            self._round = Round(round_id, flows, self._is_stopping)
            self._readiness, self._is_new = None, True
            self._changed.notify_all()
        return self.answer(round_id, None)

    def answer(self, round_id: str, results: list[Result] | None) -> Request:
        """The next request.  `results` are those of the last, if that was a write."""
        if (round := self._round) is None or round.id != round_id:
            raise Unavailable("Its writer has started again.")
        if results is not None:
            round.replies.put(results)
        try:
            return round.requests.get(timeout=WAIT_SECONDS)
        except queue.Empty:
            return Request("working")

    def end(self, round_id: str, outcome: Outcome) -> None:
        with self._changed:
            if self._round is not None and self._round.id == round_id:
                self._end(outcome)

    def _end(self, outcome: Outcome) -> None:
        assert self._round is not None
        self._round.replies.put(outcome)
        self._round, self._is_new = None, False
