"""Sends messages and questions to one member, in batches and one call at a time, which keeps them in order."""

from __future__ import annotations

import logging
import threading
from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from crdtsync.config import MIB
from crdtsync.errors import CrdtsyncError, NotOffered
from crdtsync.redis.limits import RELAYED_BYTES_MAX

log = logging.getLogger("crdtsync.redis")

BATCH_BYTES = MIB
ITEM_OVERHEAD = 200  # bytes
PAUSE_SECONDS = 0.5  # after a call has failed
IDLE_SECONDS = 10.0  # after which the thread ends

Message = tuple[bytes, bytes, bytes]  # its kind, channel and data
Question = tuple[bytes, list[bytes] | None]  # the arguments of `Broker.counts`
Counts = dict[bytes, int]
Send = Callable[[list[Message], list[Question]], list[Counts]]


class _Item(NamedTuple):
    size: int
    message: Message | None = None
    asked: tuple[Question, Callable[[Counts], None]] | None = None


class Outbox:
    """It is thread-safe. A failed call is not repeated, since it may have arrived; `dropped` counts its messages."""

    def __init__(self, member: str, send: Send) -> None:
        self._member, self._send = member, send
        self._changed = threading.Condition()
        self._items: deque[_Item] = deque()
        self._size = self.dropped = 0
        self._is_running = self._is_failing = self._is_closed = False

    def publish(self, message: Message) -> None:
        if not self._add(_Item(sum(map(len, message)) + ITEM_OVERHEAD, message)):
            self._note_dropped(1, f"{RELAYED_BYTES_MAX:,} bytes of them are waiting.")

    def ask(self, question: Question, answer: Callable[[Counts], None]) -> None:
        """Have `answer` called once, by any thread. A member that does not answer counts as having no subscribers."""
        is_awaited = not self._is_failing  # otherwise the question only finds out whether the member is back
        size = sum(len(name) + ITEM_OVERHEAD for name in question[1] or [b""])
        is_added = self._add(_Item(size, asked=(question, answer if is_awaited else lambda counts: None)))
        if not (is_added and is_awaited):
            answer({})

    def close(self) -> None:
        """Make the thread end once it has tried to send what is waiting."""
        with self._changed:
            self._is_closed = True
            self._changed.notify()

    def _add(self, item: _Item) -> bool:
        with self._changed:
            if self._size + item.size > RELAYED_BYTES_MAX:
                return False
            self._items.append(item)
            self._size += item.size
            if not self._is_running:
                threading.Thread(target=self._run, name="crdtsync-redis-relay", daemon=True).start()
                self._is_running = True
            self._changed.notify()
        return True

    def _run(self) -> None:
        while items := self._take():
            try:
                asked = [item.asked for item in items if item.asked]
                answers = self._send([item.message for item in items if item.message], [each for each, _ in asked])
            except CrdtsyncError as error:
                self._fail(items, error)
            else:
                self._is_failing = False
                for (_, answer), counts in zip(asked, answers, strict=True):
                    answer(counts)

    def _take(self) -> list[_Item]:
        """Return the next batch. If there is none, the thread must end."""
        with self._changed:
            self._changed.wait_for(lambda: self._items or self._is_closed, IDLE_SECONDS)
            items, size = [], 0
            while self._items and size < BATCH_BYTES:
                items.append(self._items.popleft())
                size += items[-1].size
            self._size, self._is_running = self._size - size, bool(items)
            return items

    def _fail(self, items: list[_Item], error: CrdtsyncError) -> None:
        """Give up a batch and all that waits behind it, which would otherwise arrive long after it was published."""
        with self._changed:
            items += self._items
            self._items.clear()
            self._size, self._is_failing = 0, not isinstance(error, NotOffered)
        if self._is_failing:  # otherwise the member has no listener, and so no subscriber
            self._note_dropped(sum(item.message is not None for item in items), error.message)
        for item in items:
            if item.asked:
                item.asked[1]({})
        with self._changed:
            self._changed.wait_for(lambda: self._is_closed or self._is_asked(), PAUSE_SECONDS)

    def _is_asked(self) -> bool:
        return bool(self._items and self._items[-1].asked) and not self._is_failing

    def _note_dropped(self, count: int, reason: str) -> None:
        with self._changed:
            if count and not self.dropped:
                log.warning("Published messages for %s are dropped, as the status counts: %s", self._member, reason)
            self.dropped += count
