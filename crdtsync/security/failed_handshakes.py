"""Counts a server's failed TLS handshakes, which gRPC does not report."""

from __future__ import annotations

import logging
from collections.abc import Callable

log = logging.getLogger("crdtsync.security")


class FailedHandshakes:
    """Infers failed handshakes from connections that make no call. A node makes one call per connection, immediately.

    A connection that began before the previous check and has made no call by this one has failed: it used plaintext, or
    presented no certificate or an invalid one.
    """

    def __init__(self, count: Callable[[str, int], None]) -> None:
        self._count = count
        self._arrived = self._begun = self._reported = 0

    def arrived(self) -> None:
        """Record that a call has arrived."""
        self._arrived += 1

    def check(self, begun: int) -> None:
        """Count and log new failures. `begun` is the total number of connections so far.

        Call this at intervals longer than the handshake timeout.
        """
        failed = self._begun - self._arrived - self._reported
        self._begun = begun
        if failed > 0:
            self._reported += failed
            self._count("tls_handshakes_failed", failed)
            log.warning("%d incoming connections made no call: they used plaintext, had a missing or invalid "
                        "certificate, or only probed the port. The peer's log gives the reason.", failed)  # fmt: skip
