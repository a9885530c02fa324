"""Keeps the subscriptions of one listener, and delivers messages to them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Protocol

from crdtsync.redis import replies
from crdtsync.redis.access import Access, Caller
from crdtsync.redis.limits import SUBSCRIPTION_BYTES_MAX
from crdtsync.redis.patterns import Pattern, compile_pattern
from crdtsync.redis.replies import ErrorReply, bulk

# A subscription has one of these kinds, which its commands and replies have as a prefix.
CHANNEL, PATTERN, SHARD = b"", b"p", b"s"
KINDS = (CHANNEL, PATTERN, SHARD)
ENTRY_OVERHEAD = 400  # bytes


class Subscriber(Caller, Protocol):
    """This is the part of a session that the broker uses."""

    protocol: replies.Protocol
    subscriptions: dict[bytes, dict[bytes, None]]  # the names of each kind that it has any of

    def push(self, data: bytes) -> None: ...


class Broker:
    """Only the server's thread uses it."""

    def __init__(self, access: Access) -> None:
        self._access = access
        self._subscribers: dict[bytes, dict[bytes, set[Subscriber]]] = {kind: {} for kind in KINDS}
        self._patterns: dict[bytes, Pattern] = {}
        self._size = 0

    def check_room(self, names: list[bytes]) -> None:
        """Raise ErrorReply unless there is room for these subscriptions."""
        if self._size + sum(len(name) + ENTRY_OVERHEAD for name in names) > SUBSCRIPTION_BYTES_MAX:
            raise ErrorReply(f"the subscriptions of all connections may take {SUBSCRIPTION_BYTES_MAX:,} bytes")

    def subscribe(self, session: Subscriber, kind: bytes, name: bytes) -> None:
        if name in session.subscriptions.get(kind, ()):
            return
        if kind == PATTERN:
            self._patterns[name] = compile_pattern(name)
        session.subscriptions.setdefault(kind, {})[name] = None
        self._subscribers[kind].setdefault(name, set()).add(session)
        self._size += len(name) + ENTRY_OVERHEAD

    def unsubscribe(self, session: Subscriber, kind: bytes, name: bytes) -> None:
        if name not in session.subscriptions.get(kind, ()):
            return
        self._size -= len(name) + ENTRY_OVERHEAD
        del session.subscriptions[kind][name]
        if not session.subscriptions[kind]:
            del session.subscriptions[kind]
        self._subscribers[kind][name].remove(session)
        if not self._subscribers[kind][name]:
            del self._subscribers[kind][name]
            if kind == PATTERN:
                del self._patterns[name]

    def forget(self, session: Subscriber) -> None:
        for kind, names in list(session.subscriptions.items()):
            for name in list(names):
                self.unsubscribe(session, kind, name)

    def counts(self, kind: bytes, names: list[bytes] | None) -> dict[bytes, int]:
        """Return the number of subscribers for those of the names that have any. None stands for all names."""
        known = self._subscribers[kind]
        return {name: len(known[name]) for name in (known if names is None else names) if name in known}

    def count_receivers(self, kind: bytes, channel: bytes) -> int:
        return sum(len(sessions) for _, sessions in self._receivers(kind, channel))

    def deliver(self, kind: bytes, channel: bytes, message: bytes) -> None:
        for start, sessions in self._receivers(kind, channel):
            encoded: dict[replies.Protocol, bytes] = {}
            for session in sessions:
                if session.protocol not in encoded:
                    encoded[session.protocol] = session.protocol.push(map(bulk, (*start, channel, message)))
                session.push(encoded[session.protocol])

    def _receivers(self, kind: bytes, channel: bytes) -> Iterator[tuple[tuple[bytes, ...], list[Subscriber]]]:
        """Yield how the message begins for each matching subscription, and the sessions whose roles allow it now."""

        def allowed(kind: bytes, name: bytes) -> list[Subscriber]:
            return [each for each in self._subscribers[kind].get(name, ()) if self._access.may_hear(each, channel)]

        yield (kind + b"message",), allowed(kind, channel)
        for name, pattern in self._patterns.items() if kind == CHANNEL else ():
            if pattern.matches(channel):
                yield (b"pmessage", name), allowed(PATTERN, name)
