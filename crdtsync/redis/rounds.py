"""Serves all connections that are ready together, in rounds, and keeps them within their common limits."""

from __future__ import annotations

import logging
import socket
import ssl
from collections.abc import Iterable, Iterator
from contextlib import suppress
from operator import attrgetter

from crdtsync.config import KIB, split_address
from crdtsync.errors import Revoked, ServerBusy
from crdtsync.listener.sockets import join_address
from crdtsync.redis import replies
from crdtsync.redis.acceptor import Acceptor
from crdtsync.redis.connection import Connection
from crdtsync.redis.executor import Executor
from crdtsync.redis.limits import BUFFERED_BYTES_MAX, CONNECTIONS_MAX
from crdtsync.redis.poller import Poller
from crdtsync.redis.session import Shared
from crdtsync.security.loopback import distrust_caller, loopback_address
from crdtsync.security.revocations import NodeCertificate
from crdtsync.support.portable.epoll import CONNECTIONS_WATCHED_MAX
from crdtsync.transport.descriptors import connection_limit

log = logging.getLogger("crdtsync.redis")
GROUP_BYTES = 64 * KIB  # of requests that share a transaction, and so one hold of the store's lock


class Rounds:
    """The `Host` of a server's connections. Only the thread that calls `run` uses it, except for `stop`."""

    def __init__(self, shared: Shared, tls: ssl.SSLContext | None, listening: socket.socket) -> None:
        self.shared, self.tls, self.poller = shared, tls, Poller()
        self.ready: dict[Connection, None] = {}
        self.of_nodes: dict[Connection, NodeCertificate] = {}
        self._acceptor, self._is_stopped = Acceptor(listening, self.poller, self._admit), False
        self._loopback = loopback_address(join_address(*listening.getsockname()[:2]))
        shared.open(self.poller)
        self._executor = Executor(shared)
        self._connections: dict[Connection, None] = {}  # oldest first
        self._connections_max = connection_limit("redis", min(CONNECTIONS_MAX, CONNECTIONS_WATCHED_MAX))
        self._buffered = 0  # the sum of `Connection.buffered`

    def run(self) -> None:
        """Serve until `stop`, and then close all sockets."""
        try:
            while not self._is_stopped:
                self.poller.poll(waits=not self.ready)
                if self.of_nodes:
                    self._refuse_revoked()
                ready = list(self.ready)
                self.ready.clear()
                for group in _groups(ready):
                    self._serve(group)
        finally:
            self._close()

    def stop(self) -> None:
        """Make `run` return after the present round."""
        self.shared.inbox.post(self._note_stop)

    def _note_stop(self) -> None:
        self._is_stopped = True

    def _refuse_revoked(self) -> None:
        if (tls := self.shared.node.tls) is None or not tls.revocations.times():
            return
        for connection, certificate in list(self.of_nodes.items()):
            if reason := tls.revocations.refusal(certificate):
                del self.of_nodes[connection]
                connection.refuse(Revoked(reason))

    def _serve(self, group: list[Connection]) -> None:
        try:
            self._executor.serve([connection.session for connection in group])
            for connection in group:
                connection.flush()
            if (first := group[0]) in self.ready:  # its replies may have taken all room, so it goes last next time
                self.ready[first] = self.ready.pop(first)
        except Exception:
            log.exception("%s: the Redis server failed to serve %d clients", self.shared.node.name, len(group))
            for connection in group:
                connection.abort()

    def _close(self) -> None:
        self._acceptor.close()
        for connection in list(self._connections):
            connection.abort()
        self.shared.inbox.close()
        self.poller.close()
        with self.shared.node.local.store.lock:
            for database in self.shared.databases:
                database.plain_hashes.clear()
                database.indexes.clear()
                database.claims.clear()

    # -- the common limits

    def _admit(self, accepted: socket.socket, address: str) -> None:
        if len(self._connections) < self._connections_max or self._make_room():
            connection = Connection(self, accepted, address)
            if self._loopback is not None:
                connection.session.distrust = distrust_caller(split_address("The address", address), self._loopback)
            self._connections[connection] = None
            self.shared.sessions.add(connection.session)
            return
        busy = ServerBusy(f"{self._connections_max:,} Redis clients are connected, which is the limit.", hint="")
        self.shared.node.local.refused(busy)
        with accepted, suppress(OSError):
            if self.tls is None:
                accepted.send(replies.error("max number of clients reached"))

    def _make_room(self) -> bool:
        """Close an unauthenticated connection, so that those cannot lock users out. Returns False without one."""
        stranger = next((each for each in self._connections if self.shared.access.is_stranger(each.session)), None)
        if stranger is not None:
            stranger.drop("it has not authenticated, and another client needs its place")
        return stranger is not None

    def forget(self, connection: Connection) -> None:
        self._connections.pop(connection, None)
        self.of_nodes.pop(connection, None)
        self.shared.sessions.discard(connection.session)

    def note_buffered(self, change: int) -> None:
        self._buffered += change
        if self._buffered > BUFFERED_BYTES_MAX and change > 0:
            self._buffered += sum(each.measure() for each in self._connections)  # some buffers have been sent or freed
            while self._buffered > BUFFERED_BYTES_MAX:
                largest = max(self._connections, key=attrgetter("buffered"))
                largest.drop(f"all connections together may hold {BUFFERED_BYTES_MAX:,} bytes, and it holds the most")


def _groups(connections: Iterable[Connection]) -> Iterator[list[Connection]]:
    group, size = [], 0
    for connection in connections:
        group.append(connection)
        if (size := size + connection.received) >= GROUP_BYTES:
            yield group
            group, size = [], 0
    if group:
        yield group
