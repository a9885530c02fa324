"""The main hub's side of a stream that partitions read.

The main hub stores the stream's position, and so lets the system forget a page, only when every partition has its part
on disk.  After any failure the stream starts again from that position, and the partitions recognise the repeats.

Parcels with events have rising *serials*, and both sides store the last one that is safe.  A partition that comes back
with an earlier one has lost events, as after a failover to a replica that was behind, so it gets a gap.
"""

from __future__ import annotations

import dataclasses
import math
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Literal

import msgspec

from crdtsync.hub.connector import Gap, Page, Unavailable
from crdtsync.hub.kit import codec
from crdtsync.hub.recovery.open_gaps import hand_over_gaps
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.worker import WAKE, Worker
from crdtsync.hub.stages.partitions.divider import Divider
from crdtsync.hub.stages.partitions.exchange import Exchange
from crdtsync.hub.stages.partitions.parcels import Parcel
from crdtsync.hub.stages.partitions.remote import Receiver
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.lifecycle import conditions

PARCELS_AHEAD = 12  # that may wait for a partition while the stream is read on
PATIENCE_SECONDS = 10.0  # for which a partition may be starting or moving before that counts as a failure
FINISHING_SECONDS = 1.5  # for which a hub that stops waits, so that all partitions have the same pages

Stage = Literal["sent", "done", "dropped"]  # of a parcel


class Dispatcher:
    """Divides one system's pages among the partitions.  Only the thread of its stream uses it."""

    def __init__(self, store: State, divider: Divider, exchange: Exchange, system: str, flows: Sequence[Flow]) -> None:
        """`flows` are the partitioned ones that read it."""
        self._exchange, self._system, self._rows, self._divider = exchange, system, store.rows, divider
        self._store, self.flows = store, flows
        self._findings: object = None  # the last that the partitions have got through this connection
        # The flows that are back in the file, until the partitions have stored a gap for them.
        self._returned = [flow for flow in flows if self._rows.get(state.UNREAD + flow.name)]
        self._couriers: list[_Courier] = []
        self._position: Any = None  # the last that the stream has given
        self._cuts = exchange.cuts
        self._cuts.interrupt(system)
        self._furthest: Any = None  # the last version that any partition had at the start, until it is read again

    @contextmanager
    def attached(self, worker: Worker) -> Iterator[bool]:
        """Around one connection of the stream.  It waits for all partitions, and gives False if it is interrupted."""
        self._position, self._furthest, session = None, None, worker.clock.unique_id()
        self._findings = None
        try:
            yield self._attach_all(worker, session)
        except Unavailable:
            if not worker.paused:  # a partition that starts in a pause has no inlet
                raise
        finally:
            patience = _Patience(worker)
            for courier in self._couriers:  # without the parcels that wait, some would have half a transaction
                with suppress(Unavailable):
                    courier.wait(patience, until_empty=True)
            while self._couriers:
                self._couriers.pop().stop()

    def _attach_all(self, worker: Worker, session: str) -> bool:
        safe = self._rows.get(state.DISPATCHED + self._system, [])
        count = self._divider.partitions
        namings = msgspec.to_builtins([each for each in worker.context.config.namings if each.system == self._system])
        deadline = time.monotonic() + PATIENCE_SECONDS
        while (number := len(self._couriers)) < count and not (worker.stopping or worker.paused):
            try:
                receiver, (serial, reached) = self._exchange.attach(number, self._system, session, namings)
            except Unavailable as error:
                if time.monotonic() > deadline:  # it does not back off, since that would delay a failover
                    worker.failed(_about(number, error))
                    deadline = time.monotonic() + PATIENCE_SECONDS
                if not worker.failures:
                    worker.wait_for(conditions.PARTITIONS.about(self._system))
                worker.sleep(WAKE / 4)
            else:
                deadline = time.monotonic() + PATIENCE_SECONDS  # after a rename, each starts again in its turn
                expected = safe[number] if number < len(safe) else 0
                self._couriers.append(_Courier(number, receiver, session, serial, expected, self._parcel_moved))
                if serial > expected and reached is not None:
                    self._furthest = reached if self._furthest is None else max(self._furthest, reached)
        if len(self._couriers) == count:
            self._cuts.attached(self._system, is_even=self._furthest is None)
        return len(self._couriers) == count

    def dispatch(self, page: Page, read_until: float | None, worker: Worker) -> Page:
        """Send the partitions their parts, and return the main hub's.  Raises Unavailable."""
        patience = _Patience(worker)
        findings = worker.context.tracker(self._system).findings
        news = None if findings is self._findings else findings
        if self._returned:
            self._report_returned_flows(worker)
        if news is not None:  # a look at the catalogue notes its gaps here, where nothing verifies these flows
            hand_over_gaps(self._store, self.flows, lambda gaps: self.report_gaps(gaps, page.blocked, worker))
        if page.position is not None:
            self._position = codec.unpack(codec.pack(page.position))  # the connector may reuse its own
        own, shares = self._divider.divide(page)
        self._cuts.before_page(self._system, sum(map(len, shares)), worker)
        if own:
            self._cuts.note_own_part(self._system, is_stored=False)
        for courier, events in zip(self._couriers, shares, strict=True):
            courier.send(dataclasses.replace(page, events=events, position=self._position), read_until, patience, news)
        self._findings = findings
        self._cuts.after_page(self._system, is_even=self._has_passed_all(page) and not page.unfinished)
        if not page.acknowledges:
            return dataclasses.replace(page, events=own, position=None)
        for courier in self._couriers:
            courier.wait(patience, until_empty=True)
        serials = [courier.serial for courier in self._couriers]
        if serials != self._rows.get(state.DISPATCHED + self._system):
            self._rows.put(state.DISPATCHED + self._system, serials)
        return dataclasses.replace(page, events=own, position=self._position)

    def own_part_stored(self) -> None:
        """Call it once the page that `dispatch` has returned is stored."""
        self._cuts.note_own_part(self._system, is_stored=True)

    def report_gaps(self, gaps: list[Gap], blocked: Mapping[str, str] | None, worker: Worker) -> None:
        """Return once all partitions have stored them, and know what is `blocked`.  Raises Unavailable."""
        patience = _Patience(worker)
        for courier in self._couriers if gaps else ():
            courier.send(Page(gaps=gaps, rescan=True, blocked=blocked), None, patience)
            courier.wait(patience, until_empty=True)

    def _report_returned_flows(self, worker: Worker) -> None:
        """Like any flow that returns, they read their records again if they can."""
        flows = [flow for flow in self._returned if flow.backfill and worker.connector.can("scan")]
        gaps = [Gap(f"{flow.name} was not in the hub file for a time.", resource=flow.resource) for flow in flows]
        self.report_gaps(gaps, None, worker)
        self._rows.delete_all(state.UNREAD + flow.name for flow in self._returned)
        self._returned = []

    def _parcel_moved(self, stage: Stage) -> None:
        if stage == "dropped":
            self._cuts.interrupt(self._system)
        self._cuts.count_parcels(1 if stage == "sent" else -1)

    def _has_passed_all(self, page: Page) -> bool:
        """Return whether the stream has brought again all that any partition had got through an earlier connection."""
        if self._furthest is not None:
            has_caught_up = not page.events if page.backlog is None else not page.backlog.size
            version = page.events[-1].version if page.events else None
            if has_caught_up or (version is not None and version >= self._furthest):
                self._furthest = None
        return self._furthest is None


def _about(partition: int, error: Exception) -> Unavailable:
    return Unavailable(f"Partition {partition} does not take changes. {error}")


class _Patience:
    """Limits a wait for partitions.  It ends FINISHING_SECONDS after the thread was first seen to be stopping."""

    def __init__(self, worker: Worker) -> None:
        self._worker, self._ends_at = worker, math.inf

    def is_over(self) -> bool:
        if self._worker.stopping:
            self._ends_at = min(self._ends_at, time.monotonic() + FINISHING_SECONDS)
        return time.monotonic() > self._ends_at


class _Courier:
    """A thread that hands one partition its parcels, in order.  Those that wait go together, which costs less."""

    def __init__(
        self, number: int, receiver: Receiver, session: str, serial: int, expected: int, report: Callable[[Stage], None]
    ) -> None:
        """`serial` is the partition's, and `expected` the one that it had confirmed."""
        self._number, self._receiver, self._session, self._report = number, receiver, session, report
        self.serial = max(serial, expected)  # of the last parcel that was sent
        self._has_lost_events = serial < expected
        self._parcels: deque[Parcel] = deque()  # that the thread has yet to take
        self._changed = threading.Condition()
        self._waiting = 0  # parcels that are not stored yet
        self._error: Exception | None = None
        self._is_stopped = False
        threading.Thread(target=self._run, name=f"hub courier/{number}", daemon=True).start()

    def send(
        self, page: Page, read_until: float | None, patience: _Patience, findings: dict[str, Any] | None = None
    ) -> None:
        self.wait(patience, until_empty=False)
        if self._has_lost_events:
            reason = f"Partition {self._number} has lost changes, as after a failover or a restore."
            page.gaps, self._has_lost_events = [*page.gaps, Gap(reason)], False
        if page.events or page.gaps or page.rescan:
            self.serial = max(self.serial + 1, time.time_ns() // 1000)  # above those of a session that was cut short
        self._report("sent")
        with self._changed:
            self._waiting += 1
            self._parcels.append(Parcel(page, self.serial, read_until, findings))
            self._changed.notify_all()

    def wait(self, patience: _Patience, *, until_empty: bool) -> None:
        """Wait until all parcels are stored, or there is room for another.  Raises Unavailable."""
        most = 0 if until_empty else PARCELS_AHEAD - 1
        with self._changed:
            while self._waiting > most and self._error is None and not patience.is_over():
                self._changed.wait(WAKE)
            if self._error is not None or self._waiting > most:
                raise _about(self._number, self._error or Unavailable("The hub is stopping."))

    def stop(self) -> None:
        with self._changed:
            self._is_stopped = True
            self._changed.notify_all()

    def _take(self) -> tuple[Parcel, int] | None:
        """Wait for parcels, and return them joined, with their number.  None once it is stopped and has none."""
        with self._changed:
            self._changed.wait_for(lambda: self._parcels or self._is_stopped)
            if not self._parcels:
                return None
            parcel, count = self._parcels.popleft(), 1
            while self._parcels and (joined := parcel.joined_with(self._parcels[0])) is not None:
                self._parcels.popleft()
                parcel, count = joined, count + 1
            return parcel, count

    def _run(self) -> None:
        for parcel, count in iter(self._take, None):
            try:
                if self._error is None and not self._is_stopped:
                    self._hand_over(parcel)
            except Exception as error:
                self._error = error
            is_doubtful = (self._error is not None or self._is_stopped) and bool(parcel.page.events)
            for _ in range(count):
                self._report("dropped" if is_doubtful else "done")
            with self._changed:
                self._waiting -= count
                self._changed.notify_all()

    def _hand_over(self, parcel: Parcel) -> None:
        is_stored = self._receiver.offer(self._session, parcel)
        while not (is_stored or self._is_stopped):
            is_stored = self._receiver.wait(self._session)
