"""Hands a node's last writes to its peers, when the node closes or its process exits."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from crdtsync.storage.wal.disk import MemoryDisk

if TYPE_CHECKING:
    from crdtsync.node.exchange import Link
    from crdtsync.replication.engine import Engine
    from crdtsync.replication.messages import Clock
    from crdtsync.storage.store import Store

log = logging.getLogger("crdtsync.node")
POLL_INTERVAL = 0.005  # s
ENGINE_WAIT = 10.0  # s to wait for a call to the engine, which may be applying a large delta


class Handover:
    """Waits while a peer is taking this node's writes or is being dialed, and warns of those that are left."""

    def __init__(self, network: Link, engine: Engine, store: Store) -> None:
        self._network, self._engine, self._store = network, engine, store
        self._given_up: dict[str, Clock] | None = None  # the writes of the last warning

    def run(self, deadline: float) -> None:
        """Send what has been written so far, until the monotonic time `deadline` at most. Raises Closed, WaitTimeout.

        Several exit functions and `close()` may each call this, so it tries again only if more has been written.
        """
        network = self._network
        written = network.call(self._begin, ENGINE_WAIT)
        if written is None:
            return
        while True:
            unsent, is_under_way = network.call(lambda now, wall_ms: self._progress(written), ENGINE_WAIT)
            if not unsent:
                return
            if not is_under_way or network.machine.clock.monotonic() >= deadline:
                break
            network.machine.sleep(POLL_INTERVAL)
        self._given_up = written
        self._warn(unsent)

    def _begin(self, now: float, wall_ms: int) -> dict[str, Clock] | None:
        """Start to send, and return the local events to wait for. Return None if there is nothing to try."""
        written = self._network.rounds.written()
        if written == self._given_up or not self._network.rounds.undelivered(written):
            return None
        self._engine.hurry(now)
        return written

    def _progress(self, written: dict[str, Clock]) -> tuple[int, bool]:
        """Return how many of the events no peer has, and whether waiting may change that."""
        return self._network.rounds.undelivered(written), self._engine.is_dialing() or not self._engine.drained()

    def _warn(self, unsent: int) -> None:
        whom = "server" if self._store.config.is_edge else "other member"
        in_memory = isinstance(self._store.core.disk, MemoryDisk)
        fate = "are lost" if in_memory else "stay in its directory, and are sent when it is opened again"
        log.warning(
            "%s: stops with changes that no %s has confirmed (%d); they %s", self._store.node, whom, unsent, fate
        )
