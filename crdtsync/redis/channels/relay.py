"""Passes published messages to the listeners of all members, and asks them for their subscribers."""

from __future__ import annotations

import os
import threading
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from itertools import count
from typing import TYPE_CHECKING

import msgspec

from crdtsync.errors import CallFailed, ServerBusy
from crdtsync.membership.records import MEMBER
from crdtsync.redis.channels.broker import Broker
from crdtsync.redis.channels.outbox import Counts, Message, Outbox, Question

if TYPE_CHECKING:
    from crdtsync.node.node import Node

CALL = "crdtsync.redis.channels"
CALL_SECONDS = 5.0
SLOW_LINE_BYTES = 100_000  # for which a call may take one more second
SENDERS_MAX = 10_000  # whose last batch is remembered

Post = Callable[[Callable[[], None]], None]  # has a call made by the server's thread


class Batch(msgspec.Struct):
    """This is the request of a call. Its answer has the Counts for each question."""

    sender: bytes  # a random id of the listener
    number: int  # rises, so that a batch that arrives after its call has timed out cannot overturn the order
    messages: list[Message]
    questions: list[Question]


class Relay:
    """It belongs to one listener, whose thread calls `publish` and `ask`."""

    def __init__(self, node: Node, broker: Broker, post: Post) -> None:
        self._node, self._broker, self._post = node, broker, post
        self._id, self._numbers = os.urandom(16), count(1)
        self._outboxes: dict[str, Outbox] = {}
        self._latest: dict[bytes, int] = {}  # the number of each sender's last batch

    def open(self) -> None:
        """Begin to take the calls of other members."""
        with _lock:
            if id(self._node) not in _handlers:
                _handlers[id(self._node)] = _Handler(self._node)
            _handlers[id(self._node)].relays.append(self)

    def close(self) -> None:
        with _lock:
            handler = _handlers.get(id(self._node))
            if handler is not None and self in handler.relays:
                handler.relays.remove(self)
                if not handler.relays:
                    _handlers.pop(id(self._node)).answering.close()
        for outbox in self._outboxes.values():
            outbox.close()

    def dropped(self) -> dict[str, int]:
        """Return how many messages may not have reached each member. Any thread may call it."""
        return {member: outbox.dropped for member, outbox in list(self._outboxes.items()) if outbox.dropped}

    # -- sending

    def publish(self, message: Message) -> None:
        self._broker.deliver(*message)
        for outbox in self._others():
            outbox.publish(message)

    def ask(self, question: Question, answer: Callable[[Counts], None]) -> None:
        """Have the server's thread call `answer` later, with the sums of all listeners that can be reached."""
        outboxes, total = self._others(), Counter[bytes]()
        missing = len(outboxes) + 1

        def add(counts: Counts) -> None:
            nonlocal missing
            total.update(counts)
            missing -= 1
            if not missing:
                answer(total)

        self._post(partial(add, self._broker.counts(*question)))
        for outbox in outboxes:
            outbox.ask(question, lambda counts: self._post(partial(add, counts)))

    def _others(self) -> list[Outbox]:
        """Return the outboxes of the other members, and that of this node if it has further listeners."""
        node, handler = self._node, _handlers.get(id(self._node))
        records = node.local.store.identity.members()
        members = {name for name, record in records.items() if record.state == MEMBER} - {node.name}
        if handler is not None and len(handler.relays) > 1:
            members.add(node.name)
        for member in self._outboxes.keys() - members:
            self._outboxes.pop(member).close()
        for member in members - self._outboxes.keys():
            self._outboxes[member] = Outbox(member, partial(self._send, member))
        return list(self._outboxes.values())

    def _send(self, member: str, messages: list[Message], questions: list[Question]) -> list[Counts]:
        request = msgspec.msgpack.encode(Batch(self._id, next(self._numbers), messages, questions))
        answer = self._node.call(member, CALL, request, timeout=CALL_SECONDS + len(request) / SLOW_LINE_BYTES)
        with suppress(msgspec.DecodeError):
            if len(answers := msgspec.msgpack.decode(answer, type=list[Counts])) == len(questions):
                return answers
        raise CallFailed(f"The answer of {member} to the call {CALL!r} is malformed.")

    # -- receiving

    def receive(self, batch: Batch) -> list[Counts]:
        """Deliver another listener's batch, and answer it. The caller's thread waits, which slows the sender down."""
        if batch.sender == self._id:
            return []
        result: Future[list[Counts]] = Future()
        self._post(lambda: result.set_result(self._deliver(batch)))
        try:
            return result.result(CALL_SECONDS)
        except TimeoutError:
            batch.messages = []
            raise ServerBusy("The Redis listener is busy.") from None

    def _deliver(self, batch: Batch) -> list[Counts]:
        latest = self._latest.pop(batch.sender, 0)
        self._latest[batch.sender] = max(latest, batch.number)
        if len(self._latest) > SENDERS_MAX:
            del self._latest[next(iter(self._latest))]
        for message in batch.messages if batch.number > latest else ():
            self._broker.deliver(*message)
        return [self._broker.counts(*question) for question in batch.questions]


class _Handler:
    """It answers for all listeners of one node, since a call can have only one handler."""

    def __init__(self, node: Node) -> None:
        self.relays: list[Relay] = []
        self.answering = node.answer(CALL, self._answer)

    def _answer(self, caller: str, request: bytes) -> bytes:
        batch = msgspec.msgpack.decode(request, type=Batch)
        totals = [Counter[bytes]() for _ in batch.questions]
        for relay in list(self.relays):
            for total, counts in zip(totals, relay.receive(batch), strict=False):
                total.update(counts)
        return msgspec.msgpack.encode(totals)


_handlers: dict[int, _Handler] = {}  # by the id of the node
_lock = threading.Lock()
