"""One client's connection: moves bytes between its socket and its session, within the limits."""

from __future__ import annotations

import logging
import socket
import ssl
from contextlib import suppress
from functools import partial
from typing import Any, Protocol

from crdtsync.errors import BadRequest, CrdtsyncError, ServerBusy
from crdtsync.redis import replies
from crdtsync.redis.limits import (
    ANONYMOUS_BYTES_MAX,
    HANDSHAKE_SECONDS,
    READ_BYTES,
    STALL_SECONDS,
    UNHEARD_BYTES_MAX,
    UNREAD_BYTES_MAX,
)
from crdtsync.redis.parser import Parser, ProtocolError
from crdtsync.redis.poller import Poller
from crdtsync.redis.session import Session, Shared
from crdtsync.redis.tls import Tls
from crdtsync.security.identity import client_in
from crdtsync.security.revocations import NodeCertificate
from crdtsync.support.portable.epoll import READABLE, WRITABLE

log = logging.getLogger("crdtsync.redis")
LINGER_SECONDS = 2.0  # for which a client may go on sending after its last reply


class Host(Protocol):
    """The server, as its connections see it."""

    shared: Shared
    tls: ssl.SSLContext | None
    poller: Poller
    ready: dict[Connection, None]  # the next round serves their sessions, and then calls their `flush`
    of_nodes: dict[Connection, NodeCertificate]  # each round looks whether these have been revoked

    def forget(self, connection: Connection) -> None: ...

    def note_buffered(self, change: int) -> None: ...


class Connection:
    """Requests that have arrived are run even if the client has gone, as it may not have waited for their replies."""

    __slots__ = (
        "_events", "_fault", "_has_ended", "_host", "_is_closing", "_is_lost", "_is_silent", "_is_stalled", "_parser",
        "_poller", "_ready", "_socket", "_tls", "_unsent", "buffered", "received", "session",
    )  # fmt: skip

    def __init__(self, host: Host, accepted: socket.socket, address: str) -> None:
        """`accepted` does not block, and now belongs to the connection."""
        self._host, self._poller, self._ready, self._socket = host, host.poller, host.ready, accepted
        self.session = Session(host.shared, address, self._wake)
        self._parser = Parser(self.session.requests, self.session.database.string_max)
        self._tls = None if host.tls is None else Tls(host.tls)
        self._unsent = bytearray()  # what the socket has had no room for
        self._events = READABLE  # those that the poller reports
        self._fault = b""  # a protocol error, which is sent after the replies to the earlier requests
        self._has_ended = False  # no more requests will come
        self._is_silent = False  # the client has closed its sending side
        self._is_stalled = False  # so many replies are unread that the requests wait
        self._is_closing = False  # no more replies will come
        self._is_lost = False  # the socket is closed
        self.received = 0  # bytes of the requests that wait in the session
        self.buffered = 0  # all other bytes that the connection held at the last `measure`
        self._poller.add(accepted, self)
        if self._tls is not None:
            self._poller.call_later(self, HANDSHAKE_SECONDS, partial(self._fail_tls, TimeoutError()))

    # -- reading

    def on_events(self, events: int) -> None:
        if events & WRITABLE:
            self._send_unsent()
            if events == WRITABLE or self._is_lost:
                return
        if self.session.requests and not self._listens_while_waiting():
            return  # the client is ahead of the server, and the rest waits in the network
        try:
            data = self._socket.recv(READ_BYTES)
        except BlockingIOError:
            return
        except OSError:
            self._lose()
            return
        if not data:
            self._note_silence()
        elif self._has_ended:
            pass
        elif self._tls is None:
            self._feed(data)
        else:
            self._decrypt(self._tls, data)

    def _listens_while_waiting(self) -> bool:
        """A blocked command must not take a member for a client that has left, which only reading shows."""
        return self.session.is_waiting and (self.received < READ_BYTES or not self.session.requests)

    def _feed(self, data: bytes) -> None:
        self.received += len(data)
        try:
            self._parser.feed(data)
        except ProtocolError as error:
            self._fail(error)
        self._ready[self] = None

    def _fail(self, error: ProtocolError) -> None:
        self._has_ended, self._fault = True, replies.error(f"Protocol error: {error}")
        self._parser = Parser(self.session.requests, 0)  # frees the old parser's buffer
        refused = BadRequest(f"The Redis client at {self.session.address} broke the protocol: {error}.", hint="")
        self.session.shared.node.local.refused(refused)

    def _note_silence(self) -> None:
        """Still answer a client that closes its sending side after its requests, as `nc` does."""
        is_in_handshake = self._tls is not None and not self._tls.is_established
        if self._is_silent or is_in_handshake or (self._is_closing and not self._unsent):
            self._lose()
        else:
            self._has_ended = self._is_silent = True
            self._choose_events()
            self._ready[self] = None

    # -- TLS

    def _decrypt(self, tls: Tls, data: bytes) -> None:
        was_established = tls.is_established
        try:
            data = tls.decrypt(data)
            if tls.is_established and not was_established:
                self._poller.cancel(self)
                if certificate := tls.certificate:
                    self._certify(certificate)
        except (OSError, CrdtsyncError) as error:
            self._send(tls.take_output())
            self._fail_tls(error)
            return
        self._feed(data)
        self._send(tls.take_output())
        self._has_ended |= tls.has_ended

    def _certify(self, certificate: dict[str, Any]) -> None:
        session = self.session
        session.who = session.shared.access.guard.authenticate(identity=client_in(certificate), address=session.address)
        session.certified, session.certified_until = session.who, ssl.cert_time_to_seconds(certificate["notAfter"])
        if session.who.via != "none":  # which an edge node's certificate is
            session.distrust = ""
        if (of_node := NodeCertificate.of_details(certificate)) is not None:
            self._host.of_nodes[self] = of_node

    def _fail_tls(self, error: Exception) -> None:
        log.info("TLS with the Redis client at %s failed: %r", self.session.address, error)
        self.abort()

    # -- writing

    def flush(self) -> None:
        """Send the session's replies, and then go on reading, wait for the socket, or close."""
        session = self.session
        if answered := session.replies:
            self._reply(b"".join(answered))
            answered.clear()
            if session.subscriptions and len(self._unsent) > UNHEARD_BYTES_MAX:
                self.drop(f"a subscriber may leave {UNHEARD_BYTES_MAX:,} bytes of messages unread")
        if session.is_ending:
            self._end(b"")
        elif session.requests or session.steps is not None:
            if self._has_ended and session.cancel_wait is not None:
                self._end(self._fault)
            elif session.is_waiting:
                self._choose_events()
            elif not self._is_stalled:
                self._ready[self] = None
        elif self._has_ended or self._parser.buffered:
            self._await_requests()
        else:
            self.received = 0
            if not (self.buffered or self._unsent or session.queue):  # it holds nothing, as is usual
                return
        self._report()

    def _wake(self) -> None:
        self._ready[self] = None
        self._choose_events()

    def _await_requests(self) -> None:
        buffered = self.received = self._parser.buffered
        is_large = buffered > ANONYMOUS_BYTES_MAX or self._parser.oversized
        if is_large and self.session.shared.access.is_stranger(self.session):
            self._fail(ProtocolError(f"before AUTH, a command may have {ANONYMOUS_BYTES_MAX:,} bytes"))
        if self._has_ended:
            self._end(self._fault)

    def _reply(self, data: bytes) -> None:
        if self._tls is not None:
            try:
                data = self._tls.encrypt(data)
            except ssl.SSLError:
                self._lose()
        self._send(data)

    def _send(self, data: bytes) -> None:
        if self._is_lost or not data:
            return
        try:
            sent = 0 if self._unsent else self._socket.send(data)
        except BlockingIOError:
            sent = 0
        except OSError:
            self._lose()
            return
        if sent < len(data):
            self._unsent += memoryview(data)[sent:]
            if len(self._unsent) > UNREAD_BYTES_MAX and not self._is_stalled:
                self._is_stalled = True
                self._watch_reader(len(self._unsent) + 1)
            self._choose_events()

    def _send_unsent(self) -> None:
        try:
            del self._unsent[: self._socket.send(self._unsent)]
        except BlockingIOError:
            return
        except OSError:
            self._lose()
            return
        if self._is_stalled and len(self._unsent) <= UNREAD_BYTES_MAX // 4:
            self._is_stalled, self._ready[self] = False, None
            if not self._is_closing:
                self._poller.cancel(self)
        self._choose_events()
        self._report()
        if self._is_closing and not self._unsent:
            self._shut_down()

    def _choose_events(self) -> None:
        is_ahead = self.session.is_waiting and not self._listens_while_waiting()
        is_paused = self._is_silent or self._is_stalled or is_ahead
        events = (WRITABLE if self._unsent else 0) | (0 if is_paused else READABLE)
        if events != self._events and not self._is_lost:
            self._events = events
            self._poller.watch(self._socket, events)

    def _watch_reader(self, unread_before: int) -> None:
        if (unread := len(self._unsent)) < unread_before:
            self._poller.call_later(self, STALL_SECONDS, partial(self._watch_reader, unread))
        else:
            self.drop(f"it has read none of {unread:,} bytes of replies for {STALL_SECONDS:g} s")

    def _report(self) -> None:
        if change := self.measure():
            self._host.note_buffered(change)

    def measure(self) -> int:
        """Update `buffered`, and return its change."""
        before, queue = self.buffered, self.session.queue
        self.buffered = self._parser.buffered + len(self._unsent) + (0 if queue is None else queue.size)
        return self.buffered - before

    # -- closing

    def _end(self, last_reply: bytes) -> None:
        """Close after the replies."""
        session = self.session
        session.requests.clear()
        session.reset()
        self._has_ended = session.is_ending = True
        if self._is_lost:
            self._host.forget(self)
        elif not self._is_closing:
            self._is_closing = True
            self._reply(last_reply)
            self._send(b"" if self._tls is None else self._tls.end())
            if self._unsent:
                self._watch_reader(len(self._unsent) + 1)
            else:
                self._shut_down()

    def _shut_down(self) -> None:
        """Closing while the client still sends would reset the connection, and lose the last replies."""
        if self._is_silent or self._is_lost:
            self._lose()
        else:
            with suppress(OSError):  # the client has just reset the connection
                self._socket.shutdown(socket.SHUT_WR)
            self._poller.call_later(self, LINGER_SECONDS, self._lose)

    def refuse(self, error: CrdtsyncError) -> None:
        """Close after sending an error, and run no more requests."""
        self.session.shared.node.local.refused(error)
        self.session.replies.clear()
        self._end(replies.error(error.message))

    def drop(self, reason: str) -> None:
        """Close at once, because of a limit."""
        busy = ServerBusy(f"The Redis client at {self.session.address} is disconnected: {reason}.", hint="", changed="")
        self.session.shared.node.local.refused(busy)
        self.abort()

    def abort(self) -> None:
        """Close at once, and run no more requests."""
        self._lose()
        self._end(b"")
        self._report()

    on_bug = abort

    def _lose(self) -> None:
        """Close the socket. The requests that have arrived still run."""
        if self._is_lost:
            return
        self._is_lost = self._has_ended = True
        self._poller.remove(self._socket)
        self._socket.close()
        self._tls, self._unsent, self._is_stalled = None, bytearray(), False
        self._parser = Parser(self.session.requests, 0)
        self._ready[self] = None
