"""The main hub's side of a shared stream: it joins the portions of all fetchers into one stream with one position.

A portion counts only if it begins exactly where the position stands in its shards.  So nothing is skipped, repeated or
reordered, even while two processes take a shard for their own.  After one that does not fit, as when a shard has moved,
a new *epoch* begins: all fetchers start again from the position, and their earlier portions are dropped.

A partition that moves ends the stream's connection, so the fetchers of one connection are always the same.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import closing
from typing import Any

from crdtsync.hub.connector import IDLE_SECONDS, Backlog, Page, Unavailable
from crdtsync.hub.connectors.shared_streams import Places
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.stages.partitions.divider import DividedPage
from crdtsync.hub.stages.partitions.exchange import Exchange
from crdtsync.hub.stages.partitions.fetchers import DividedStream, outlet_name
from crdtsync.hub.stages.partitions.inlet import WAIT_SECONDS
from crdtsync.hub.stages.partitions.parcels import Order, Portion
from crdtsync.hub.stages.partitions.remote import Outlet
from crdtsync.hub.store.pii import Cipher


def collected_pages(exchange: Exchange, cipher: Cipher | None, position: Any, worker: Worker) -> Iterator[Page]:
    """In place of `CanStream.stream`, once the dispatcher has attached all partitions.  Raises Unavailable."""
    context, session = worker.context, worker.clock.unique_id()
    with closing(DividedStream(context.config, worker.system, cipher)) as divided:
        outlets: dict[str, Outlet] = {}
        greeting = ["attach", session, context.store.node.name, divided.terms]
        for number in range(divided.divider.partitions):
            try:
                outlet, answer = exchange.find_outlet(number, outlet_name(worker.system), greeting)
            except Unavailable as error:
                raise Unavailable(f"The process of partition {number} does not read its share. {error}") from None
            assert answer is not None
            outlets.setdefault(answer[0], outlet)
        with closing(Collector(divided, outlets, session, position)) as collector:
            yield from collector.pages(worker)


class Collector:
    """Collects the portions of one connection.  Close it after use."""

    def __init__(self, divided: DividedStream, outlets: dict[str, Outlet], session: str, position: Any) -> None:
        """`outlets` are the fetchers, by node."""
        self._stream, self._partitions = divided.stream, divided.divider.partitions
        self._places: Places = self._stream.places_of(position)  # it is replaced and never changed, as threads share it
        self._epoch = 0
        self._progress = _Progress(list(outlets))
        self._tray = _Tray(Order(self._epoch, self._places))
        self._threads = [
            threading.Thread(target=self._pull, args=(node, outlet, session), name=f"hub collector/{node}", daemon=True)
            for node, outlet in outlets.items()
        ]
        for thread in self._threads:
            thread.start()

    def pages(self, worker: Worker) -> Iterator[Page]:
        """A page counts as a success, so no empty one comes until the shards have readers, or have long had none."""
        idle_at, has_begun = 0.0, False
        while has_begun or not (worker.stopping or worker.paused):
            page = DividedPage(shares=[[] for _ in range(self._partitions)])
            for node, (portion, asked) in self._tray.take_all(IDLE_SECONDS).items():
                if self._accept(portion, page):
                    self._progress.note(node, portion, asked)
            has_news = self._places != self._tray.order.stored or any((page.gaps, page.events, *page.shares))
            has_begun = has_begun or has_news or self._progress.is_settled(self._stream.patience)
            if has_begun and (has_news or time.monotonic() >= idle_at):
                yield self._completed(page, worker)
                idle_at = time.monotonic() + IDLE_SECONDS
            self._tray.order = Order(self._epoch, self._places)  # only now are they stored

    def _accept(self, portion: Portion, page: DividedPage) -> bool:
        """Add a portion to the page, if it is the next in all of its shards."""
        if portion.epoch != self._epoch:
            return False
        if any(self._places.get(shard) != place for shard, place in portion.before.items()):
            self._epoch += 1
            return False
        self._places = {shard: at for shard, at in (self._places | portion.after).items() if at is not None}
        page.events += portion.page.events
        page.gaps = [*page.gaps, *portion.page.gaps]
        for share, events in zip(page.shares, portion.page.shares, strict=True):
            share += events
        return True

    def _completed(self, page: DividedPage, worker: Worker) -> Page:
        page.position, page.backlog, page.blocked = self._stream.position_of(self._places), self._progress.backlog(), {}
        if unread := self._progress.unread_for(self._stream.patience):
            page.blocked = dict.fromkeys((flow.name for flow in worker.flows), self._stream.explain_unread(unread))
        return page

    def _pull(self, node: str, outlet: Outlet, session: str) -> None:
        """A thread for each fetcher, so that it reads its next page while the last is stored."""
        try:
            while not self._tray.is_closed:
                asked, answer = time.monotonic(), None
                while answer is None and not self._tray.is_closed:
                    answer = outlet.read(["fetch", session, *self._tray.order])
                for portion in answer or ():
                    self._tray.put(node, Portion.unpacked(portion) if isinstance(portion, bytes) else portion, asked)
        except Unavailable as error:
            self._tray.close(Unavailable(f"{node} cannot read its share. {error}"))
        except Exception as error:
            self._tray.close(error)

    def close(self) -> None:
        self._tray.close(Unavailable("The stream has ended."))
        deadline = time.monotonic() + WAIT_SECONDS
        for thread in self._threads:
            thread.join(max(deadline - time.monotonic(), 0))


class _Tray:
    """Between the threads.  It holds one portion of each node, with the monotonic time at which that was asked for."""

    def __init__(self, order: Order) -> None:
        self.order = order  # for the next portions
        self._changed = threading.Condition()
        self._portions: dict[str, tuple[Portion, float]] = {}
        self._error: Exception | None = None

    @property
    def is_closed(self) -> bool:
        return self._error is not None

    def put(self, node: str, portion: Portion, asked: float) -> None:
        with self._changed:
            self._changed.wait_for(lambda: node not in self._portions or self.is_closed)
            self._portions[node] = portion, asked
            self._changed.notify_all()

    def take_all(self, timeout: float) -> dict[str, tuple[Portion, float]]:
        """Raises the error with which it was closed."""
        with self._changed:
            self._changed.wait_for(lambda: self._portions or self.is_closed, timeout)
            if self._error is not None:
                raise self._error
            taken, self._portions = self._portions, {}
            self._changed.notify_all()
            return taken

    def close(self, error: Exception) -> None:
        with self._changed:
            self._error = self._error or error
            self._changed.notify_all()


class _Progress:
    """How far the fetchers have come, by their accepted portions.  Times are monotonic."""

    def __init__(self, nodes: Sequence[str]) -> None:
        self._shards: dict[str, dict[str, bool]] = {node: {} for node in nodes}  # as each has last reported them
        self._backlogs: dict[str, Backlog] = {}  # by node
        self._read_at: dict[str, float] = {}  # by shard, when it last had a reader, or else was first heard of
        self._empty_at: dict[str, float] = {}  # by shard, a time before which all its changes are accepted

    def note(self, node: str, portion: Portion, asked: float) -> None:
        now, backlog = time.monotonic(), portion.page.backlog
        self._shards[node] = portion.shards
        if backlog is not None:
            self._backlogs[node] = backlog
        for shard, is_read in portion.shards.items():
            if is_read or shard not in self._read_at:
                self._read_at[shard] = now
            if is_read and backlog is not None and not backlog.size:
                self._empty_at[shard] = asked

    def _existing(self) -> set[str]:
        return {shard for shards in self._shards.values() for shard in shards}

    def unread_for(self, seconds: float) -> list[str]:
        since = time.monotonic() - seconds
        return sorted(shard for shard in self._existing() if self._read_at[shard] < since)

    def is_settled(self, patience: float) -> bool:
        """Whether all shards have readers, or it is no use waiting for that."""
        read = {shard for shards in self._shards.values() for shard, is_read in shards.items() if is_read}
        return (bool(read) and read == self._existing()) or bool(self.unread_for(patience))

    def backlog(self) -> Backlog | None:
        """It is never taken to have caught up while a shard has no reader."""
        backlogs, shards = list(self._backlogs.values()), self._existing()
        if not backlogs:
            return None
        size, unit = sum(each.size for each in backlogs), backlogs[0].unit
        if shards and shards <= self._empty_at.keys():
            return Backlog(size, unit, time.monotonic() - min(self._empty_at[shard] for shard in shards))
        return Backlog(size, unit) if size else None
