"""Takes new connections from the listening socket."""

from __future__ import annotations

import errno
import logging
import socket
from collections.abc import Callable
from functools import partial

from crdtsync.listener.sockets import join_address
from crdtsync.redis.poller import Poller
from crdtsync.support.portable.epoll import READABLE

log = logging.getLogger("crdtsync.redis")

BACKLOG = 1024
AT_ONCE = 128  # connections that are accepted between two rounds
PAUSE_SECONDS = 1.0
SHORTAGES = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)


class Acceptor:
    """Passes each new socket, which does not block, and its client's address to `admit`."""

    def __init__(self, listening: socket.socket, poller: Poller, admit: Callable[[socket.socket, str], None]) -> None:
        self._listening, self._poller, self._admit = listening, poller, admit
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)  # ends the connections of hosts that are gone
        listening.setblocking(False)
        listening.listen(BACKLOG)
        poller.add(listening, self)

    def on_events(self, events: int) -> None:
        for _ in range(AT_ONCE):
            try:
                accepted, (host, port, *_) = self._listening.accept()
            except OSError as error:  # none is waiting, or its client has gone
                if error.errno in SHORTAGES:
                    log.warning("The Redis server accepts no connection for %g s: %s.", PAUSE_SECONDS, error.strerror)
                    self._pause()
                return
            accepted.setblocking(False)
            self._admit(accepted, join_address(host, port))

    def _pause(self) -> None:
        self._poller.watch(self._listening, 0)
        self._poller.call_later(self, PAUSE_SECONDS, partial(self._poller.watch, self._listening, READABLE))

    on_bug = _pause

    def close(self) -> None:
        self._listening.close()
