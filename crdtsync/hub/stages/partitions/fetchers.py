"""A process's side of a shared stream: it fetches, decodes and divides its shards' pages for the main hub.

A process has one *fetcher* for each such system, for as long as it runs any partition that reads the system.  A fetcher
stores nothing, and reads a page only when the main hub asks for one.  See `collector.py` for the other side.
"""

from __future__ import annotations

import logging
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from typing import Any

from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.shared_streams import Places, SharedStream, SharesStream
from crdtsync.hub.kit.connector_faults import check_page
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.stages.partitions.divider import DividedPage, Divider
from crdtsync.hub.stages.partitions.inlet import WAIT_SECONDS
from crdtsync.hub.stages.partitions.layout import main_part
from crdtsync.hub.stages.partitions.parcels import Order, Portion
from crdtsync.hub.store import state
from crdtsync.hub.store.pii import Cipher

log = logging.getLogger("crdtsync.hub")

LEAVING_SECONDS = 2.0  # for which a process that stops waits, so that the others get its shards at once


def outlet_name(system: str) -> str:
    return f"fetcher/{system}"


def is_shared(config: HubConfig, system: str) -> bool:
    """Whether the processes that run partitions would share a system's stream."""
    with closing(new_connector(config, system)) as connector:
        return isinstance(connector, SharesStream) and connector.shared_stream() is not None


class DividedStream:
    """A system's shared stream and its divider, as one thread uses them.  It connects on first use.  Close it."""

    def __init__(self, config: HubConfig, system: str, cipher: Cipher | None) -> None:
        """`config` is any hub's part of the file."""
        main = main_part(config.whole)
        self.divider, self._connector = Divider(main, system, cipher), new_connector(main, system)
        stream = self._connector.shared_stream() if isinstance(self._connector, SharesStream) else None
        assert stream is not None
        self.stream: SharedStream = stream
        self.terms = state.digest(stream.terms, self.divider.terms)  # equal where the same pages have the same portions

    def portions(self, order: Order) -> Iterator[Portion]:
        places: Places = order.stored
        for page in self.stream.pages(places):
            check_page(page, "stream")
            own, shares = self.divider.divide(page)
            reached: Places = page.position or places
            moved = [shard for shard in places | reached if places.get(shard) != reached.get(shard)]
            before, after = ({shard: each.get(shard) for shard in moved} for each in (places, reached))
            divided = DividedPage(own, gaps=page.gaps, backlog=page.backlog, shares=shares)
            yield Portion(divided, order.epoch, before, after, self.stream.shards())
            places = reached

    def close(self) -> None:
        with closing(self._connector):
            self.stream.close()


class Fetchers:
    """Those of one process and hub file."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._by_system: dict[str, Fetcher] = {}
        self._users = Counter[str]()

    @contextmanager
    def using(self, worker: Worker, cipher: Cipher | None) -> Iterator[Fetcher]:
        """Around the time in which a partition's `worker` takes the parcels of its system."""
        system, config = worker.system, worker.context.config
        with self._lock:
            if system not in self._by_system:
                node = worker.context.store.node.name
                self._by_system[system] = Fetcher(
                    node, lambda: DividedStream(config, system, cipher), worker.message_for
                )
            fetcher = self._by_system[system]
            self._users[system] += 1
        try:
            yield fetcher
        finally:
            with self._lock:
                self._users[system] -= 1
                if is_last := not self._users[system]:
                    del self._by_system[system]
            if is_last:
                fetcher.close()


class Fetcher:
    """An `Outlet`.  Its thread does the reading, so that no call takes longer than WAIT_SECONDS."""

    def __init__(
        self, node: str, new_divided: Callable[[], DividedStream], explain: Callable[[Exception], str]
    ) -> None:
        self._node, self._new_divided, self._explain = node, new_divided, explain
        with closing(new_divided()) as divided:
            self._terms = divided.terms
        self._changed = threading.Condition()
        self._session, self._is_remote = "", False  # of the main hub's connection
        self._order: Order | None = None  # until its answer is taken
        self._answer: Portion | bytes | Unavailable | None = None
        self._is_closed = False
        self._thread = threading.Thread(target=self._run, name="hub fetcher", daemon=True)
        self._thread.start()

    def read(self, question: list[Any]) -> list[Any] | None:
        """`attach` ends any other session, and gives the node's name.  `fetch` gives a portion, or None: ask again."""
        verb, session, *arguments = question
        with self._changed:
            if verb == "attach":
                return self._attach(session, *arguments)
            return self._fetch(session, Order(*arguments))

    def _attach(self, session: str, caller: str, terms: str) -> list[Any]:
        if terms != self._terms:
            raise Unavailable(f"{self._node} has other settings or flows for the system. Give all nodes one hub file.")
        self._session, self._is_remote, self._order, self._answer = session, caller != self._node, None, None
        self._changed.notify_all()
        return [self._node]

    def _fetch(self, session: str, order: Order) -> list[Any] | None:
        def is_over() -> bool:
            return self._is_closed or session != self._session

        if self._order is None and not is_over():
            self._order = order
            self._changed.notify_all()
        self._changed.wait_for(lambda: self._answer is not None or is_over(), WAIT_SECONDS)
        if is_over():
            raise Unavailable("It has stopped or started again, or another node reads the system.")
        if (answer := self._answer) is None:
            return None
        self._order = self._answer = None
        if isinstance(answer, Unavailable):
            raise answer
        return [answer]

    def close(self) -> None:
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()
        self._thread.join(LEAVING_SECONDS)

    def _run(self) -> None:
        reading = _Reading(self._new_divided)
        while (task := self._next_task()) is not None:
            session, order, is_remote = task
            answer: Portion | bytes | Unavailable
            try:
                portion = reading.next_portion(session, order)
                answer = portion.packed() if is_remote else portion
            except Exception as error:
                answer = Unavailable(self._explain(error))
            with self._changed:
                if session == self._session:
                    self._answer = answer
                    self._changed.notify_all()
            if isinstance(answer, Unavailable):
                reading.disconnect()
        reading.disconnect()

    def _next_task(self) -> tuple[str, Order, bool] | None:
        """None once it is closed."""
        with self._changed:
            while not self._is_closed:
                if self._order is not None and self._answer is None:
                    return self._session, self._order, self._is_remote
                self._changed.wait()
            return None


class _Reading:
    """A fetcher's connection.  It outlasts the main hub's sessions, so that those do not move any shards."""

    def __init__(self, new_divided: Callable[[], DividedStream]) -> None:
        self._new_divided = new_divided
        self._divided: DividedStream | None = None
        self._portions: Iterator[Portion] = iter(())
        self._began: tuple[str, int] | None = None  # the session and the epoch of `_portions`

    def next_portion(self, session: str, order: Order) -> Portion:
        self._divided = self._divided or self._new_divided()
        if self._began == (session, order.epoch):
            self._divided.stream.note_stored(order.stored)
        else:
            self._began, self._portions = (session, order.epoch), self._divided.portions(order)
        return next(self._portions)

    def disconnect(self) -> None:
        divided, self._divided, self._began = self._divided, None, None
        try:
            if divided is not None:
                divided.close()
        except Exception as error:
            log.debug("A fetcher failed to disconnect: %s", type(error).__name__)
