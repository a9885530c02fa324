"""Numbers the two-way deliveries to one database, and keeps its flows from planning while an outcome is unknown.

- Each commit takes a higher number, which the database stores with the rows.  It refuses one that is not above its own.
- At the start, and after a commit without results, the hub *fences*: it begins a term, and raises the database's
  numbers to it.  No earlier transaction can commit after that.
- The replaced numbers show which deliveries were applied.  Their flows wait until the log is read up to the fence.
- A number that has gone back, or is of an unknown term, opens a gap.  That waits for the log too, since the stream
  and `rules/identity` notice most restores, and know more about them.

A transaction that changes keys has a number in a one-way flow too; see `numbered_moves.py`.

A system that cannot store numbers has no fence, and any write to it that lacks a result may have been applied.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import NamedTuple

from crdtsync.hub.config.checks import connector_can
from crdtsync.hub.config.mirrors import copying_flows
from crdtsync.hub.connector import Connector
from crdtsync.hub.kit.delivery_numbers import DeliveryNumber, Fenced, Sender
from crdtsync.hub.recovery import restored_hub
from crdtsync.hub.rules.identity import known
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.stages.inbound.lost_deliveries import gaps_of_lost_deliveries
from crdtsync.hub.stages.inbound.source import Source
from crdtsync.hub.stages.outbound.numbered_moves import NumberedMoves
from crdtsync.hub.store.logs.delivery_numbers import GONE_BACK, PER_TERM, StoredNumbers
from crdtsync.hub.tasks.lifecycle import conditions
from crdtsync.hub.tasks.lifecycle.conditions import Reason

RETRY_SECONDS = 60.0  # after which a database that could not store numbers is asked again


class _Series:
    """Hands out the numbers of all writers."""

    def __init__(self, stored: StoredNumbers) -> None:
        self.stored, self.lock = stored, threading.Lock()
        self.hub = ""  # empty while the database stores no numbers
        self.last = 0

    def take(self) -> int:
        """Hold the lock."""
        self.last += 1
        return self.last


class _Writer(Sender):
    """One thread that delivers.  Its commits follow each other, so one row of the database can hold their numbers."""

    def __init__(self, series: _Series, place: int) -> None:
        super().__init__()
        self._series, self.place = series, place
        self.sending: set[str] = set()  # the two-way flows whose writes await their results
        self.least = 0  # the database has at least this number
        self.taken = 0  # its last number
        self.applied = 0  # its last number that counts as applied, whatever the database has
        self.reserved = 0  # the number of its next commit, if that was stored beforehand

    def _take(self) -> list[DeliveryNumber]:
        series = self._series
        with series.lock:
            self.taken = self.reserved or series.take()
            is_numbered = series.hub and (self.sending or self.reserved)
            return [DeliveryNumber(series.hub, self.place, self.least, self.taken)] if is_numbered else []

    @contextmanager
    def committing(self) -> Iterator[Sequence[DeliveryNumber]]:
        yield (numbers := self._take())
        self.applied = self.taken
        self.note_stored(numbers)

    def note_stored(self, numbers: Sequence[DeliveryNumber]) -> None:
        with self._series.lock:
            for number in numbers:
                self.least = max(self.least, number.value)
                if self.sending:  # nothing would compare it in time with that of a database that is only written
                    self._series.stored.note_committed(number)

    def delegate(self) -> Sequence[DeliveryNumber]:
        numbers = self._take()
        self.applied = self.taken
        return numbers


class _Attempt(NamedTuple):
    """A flow's writes that have no stored results."""

    flow: Flow
    writer: _Writer
    after: int  # their numbers are higher than this
    is_numbered: bool


class Numbers:
    """All two-way flows into one system with an exact log share it."""

    def __init__(self, pipeline: Pipeline, system: str, source: Source) -> None:
        self._pipeline, self._system, self._source = pipeline, system, source
        self._stored = StoredNumbers(pipeline.state, system)
        self._series, self._fencing = _Series(self._stored), threading.Lock()
        self._flows = [flow for flow in pipeline.config.flows_of(system) if self.covers(flow)]
        self._writers: dict[str, _Writer] = {}  # by lane
        self._attempts: dict[str, _Attempt] = {}  # by flow, those that are under way
        self._unanswered: list[_Attempt] = []  # those that await a fence
        self._has_numbers = connector_can(pipeline.config, system, "delivery_numbers")
        self._is_starting, self._retry_at = self._has_numbers, math.inf
        self._known_at_start = {0, self._stored.term * PER_TERM, *self._stored.committed(self._hub_id()).values()}
        self._reserved = 0  # the number of the last fence
        self._mismatch_at: float | None = None  # when a fence found one
        routes = [pipeline.routes[flow.name] for flow in copying_flows(pipeline.config, system)]
        self.moves = NumberedMoves(pipeline, system, source, routes)

    def covers(self, flow: Flow) -> bool:
        route = self._pipeline.routes[flow.name]
        return flow.outbound and route.two_way and route.exact and not flow.dry_run

    def use_lanes(self, workers: Iterable[Worker]) -> None:
        """Call it with all workers that may deliver, before any starts."""
        lanes = sorted({worker.lane for worker in workers})
        self._writers = {lane: _Writer(self._series, place) for place, lane in enumerate(lanes)}

    def reason_to_wait(self, flow: Flow) -> Reason | None:
        """Return the source's reason, or else its own.  A fence ends by giving the source one, so that is read last."""
        needs_fence = self._is_starting or bool(self._unanswered) or self._mismatch_at is not None
        reason = self._source.reason_to_wait(flow) or (conditions.FENCE.about(self._system) if needs_fence else None)
        if reason is None and flow.name not in self._attempts and self._stored.lacks_results([flow.name]):
            self._note_outcome(flow, is_known=True)  # the log has shown it by now
        return reason

    # -- a flow's writes

    def note_sending(self, flow: Flow, worker: Worker) -> None:
        writer = self._writers[(worker.lender or worker).lane]
        if self._has_numbers:
            worker.connector.delivery_numbers().sender = writer
        if flow.name not in self._attempts:
            after = writer.reserved - 1 if writer.reserved else self._series.last
            self._attempts[flow.name] = _Attempt(flow, writer, after, bool(self._series.hub))
            writer.sending.add(flow.name)
        self._note_outcome(flow, is_known=False)

    def note_confirmed(self, flow: Flow) -> None:
        """The results of all that the flow has sent are stored."""
        if (attempt := self._attempts.pop(flow.name, None)) is not None:
            attempt.writer.sending.discard(flow.name)
            self._note_outcome(flow, is_known=True)

    def _note_outcome(self, flow: Flow, *, is_known: bool) -> None:
        """If the log is lost now, only this says whether the database can have writes that no link knows of."""
        self._stored.note_sending(flow.name, lacks_results=not is_known)

    def has_sent_no_commit(self, flow: Flow) -> bool:
        """Return whether the system cannot have the flow's unconfirmed writes.  Call it before `note_unanswered`."""
        attempt = self._attempts.get(flow.name)
        return attempt is None or (self._has_numbers and attempt.writer.taken <= attempt.after)

    def note_unanswered(self, flow: Flow) -> None:
        """What the flow has sent since it was last confirmed will get no results."""
        is_undone = self.has_sent_no_commit(flow)
        if (attempt := self._attempts.pop(flow.name, None)) is None:
            return
        attempt.writer.sending.discard(flow.name)
        if is_undone:
            self._note_outcome(flow, is_known=True)
        elif attempt.is_numbered:
            self._unanswered.append(attempt)
        else:
            self._source.await_log(flow)

    # -- a transaction that changes keys

    @property
    def needs_first_fence(self) -> bool:
        """A database that has only one-way flows gets its first fence once a transaction has moves."""
        return self._is_starting

    @property
    def are_stored(self) -> bool:
        """Whether the database stores the numbers."""
        return bool(self._series.hub)

    def begin_moves(self, moves: Mapping[str, Mapping[str, str]]) -> int:
        """Store the moves of a transaction, and return the number for `sending_moves`; see `SentMoves.begin`."""
        with self._series.lock:
            number = self._series.take()
        self.moves.begin(number, moves)
        return number

    @contextmanager
    def sending_moves(self, worker: Worker, number: int) -> Iterator[None]:
        writer = self._writers[(worker.lender or worker).lane]
        worker.connector.delivery_numbers().sender, writer.reserved = writer, number
        try:
            yield
        finally:
            writer.reserved = 0
            self.moves.is_sent |= writer.taken == number

    # -- fences

    def settle(self, worker: Worker) -> None:
        """Find out the outcomes that are unknown, unless another thread is doing so.  Raises Unavailable."""
        if not self._source.has_stream_started or not self._fencing.acquire(blocking=False):
            return
        try:
            is_retry = self._pipeline.clock.monotonic() >= self._retry_at and self._hub_id()
            moves = self.moves.awaiting_fence
            if self._is_starting or self._unanswered or is_retry or moves:
                self._fence(worker.connector)
            if moves:
                self.moves.note_fenced(moves)
            self.moves.end_if_read()
            if self._mismatch_at is not None and self._source.has_read_until(self._mismatch_at):
                self._report_mismatch(worker)
        finally:
            self._fencing.release()

    def _hub_id(self) -> str:
        """Return an empty string while the database has no mark of this hub."""
        identity = known.load(self._pipeline.state, self._system)
        return identity.hub if identity is not None and identity.left else ""

    def _fence(self, connector: Connector) -> None:
        hub, attempts, stored = self._hub_id(), list(self._unanswered), self._stored
        committed, term = stored.committed(hub), stored.term
        reserve = partial(self._reserve, committed)
        fenced = connector.delivery_numbers().fence(hub, len(self._writers), reserve) if hub else None
        if fenced is not None:
            knows_all_terms = self._is_starting and self._pipeline.layouts.standing.alone
            stored.compare(fenced.before, committed, term if knows_all_terms else None)
        if stored.has_noted_mismatch:
            self._mismatch_at = self._source.unread_moment()
        unread = self._with_unread_writes(attempts, fenced)
        for flow in self._flows if self._mismatch_at else unread:
            self._source.await_log(flow)
        for flow in (each.flow for each in attempts if each.flow not in unread):
            self._note_outcome(flow, is_known=flow.name not in self._attempts)  # the database lacks that delivery
        self._go_on_after(hub, fenced)
        del self._unanswered[: len(attempts)]
        self._is_starting = False

    def _reserve(self, committed: Mapping[int, int], found: Mapping[int, int]) -> int:
        self._stored.compare(found, committed, None)  # now, since the fence erases the sign of a restore
        self.moves.note_found(found.values())
        highest = max(found.values(), default=0)
        self._reserved = self._stored.begin_term(max(highest, self._series.last))
        return self._reserved

    def _with_unread_writes(self, attempts: list[_Attempt], fenced: Fenced | None) -> list[Flow]:
        """Return the flows of which the database may have applied writes without results.

        Every flow waits for the log up to its start anyway.
        """
        if fenced is None:
            return [each.flow for each in attempts]
        found = fenced.before
        if self._is_starting:
            return [] if self._known_at_start.issuperset(found.values()) else self._flows
        if max(found.values(), default=0) > self._series.last:  # of another node, or of a fence without an answer
            return self._flows
        return [flow for flow, writer, after, _ in attempts if max(found.get(writer.place, 0), writer.applied) > after]

    def _go_on_after(self, hub: str, fenced: Fenced | None) -> None:
        series = self._series
        with series.lock:
            if fenced is None:
                # A database that only lacked the hub's mark is asked as soon as it has one.
                series.hub, self._retry_at = "", self._pipeline.clock.monotonic() + (RETRY_SECONDS if hub else 0)
                return
            series.hub, series.last, self._retry_at = hub, self._reserved, math.inf
            for writer in self._writers.values():
                writer.least = fenced.after.get(writer.place, 0)

    def _report_mismatch(self, worker: Worker) -> None:
        if (mismatch := self._stored.mismatch) == "unknown":
            restored_hub.note_restore(self._pipeline, self._system, worker.context.witnesses.state_time)
        elif mismatch:
            reason = GONE_BACK.format(system=self._system)
            for gap in gaps_of_lost_deliveries(self._pipeline.config, self._system, reason):
                self._source.gaps.note(gap, is_backfilled=False, read_until=self._pipeline.clock.time())
        self._stored.forget()
        self._mismatch_at = None
