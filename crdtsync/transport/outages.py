"""Tracks unreachable addresses for the status, and decides when to log a warning.

A restarting peer is briefly unreachable, which is logged at INFO only. An outage gets one WARNING once it has lasted
OUTAGE_SECONDS. A misconfiguration does not resolve itself, so it gets its warning after `WARN_AFTER_ATTEMPTS` attempts.
"""

from __future__ import annotations

import logging
import time
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from crdtsync.config import Config
from crdtsync.support.clock import monotonic
from crdtsync.transport.encryption import ADDRESSES_MAX

log = logging.getLogger("crdtsync.transport")

WARN_AFTER_ATTEMPTS = 5  # failed attempts in a row before any warning
OUTAGE_SECONDS = 15.0  # longer than an ordinary restart


@dataclass
class Outage:
    """Consecutive failed attempts to reach one address."""

    began: float  # on the monotonic clock, as is `latest`
    latest: float
    attempts: int = 0
    reason: str = ""
    at: float = 0.0  # wall time of the latest attempt
    warned: bool = False


class Outages:
    """The current outages of one transport.  Any thread may call `status`; the rest runs on the transport's loop."""

    def __init__(self, config: Config, clock: Callable[[], float] = monotonic) -> None:
        self._clock = clock
        self._outages: OrderedDict[str, Outage] = OrderedDict()
        # The engine redials a missing member sooner than this.  After a longer pause the peer had dialled us, or it has
        # left the cluster, so the next failure starts a new outage.
        self._pause_max = OUTAGE_SECONDS + config.reconnect_max + 2 * config.connect_timeout

    def failed(self, address: str, reason: str, misconfigured: bool) -> None:
        """Record and log a failed attempt."""
        now = self._clock()
        outage = self._outages.pop(address, None) or Outage(now, now)
        if now - outage.latest > self._pause_max:
            outage.began, outage.warned = now, False
        changed = reason != outage.reason
        outage.latest, outage.at, outage.reason = now, time.time(), reason
        outage.attempts += 1
        self._outages[address] = outage
        if len(self._outages) > ADDRESSES_MAX:
            self._outages.popitem(last=False)
        lasting = outage.attempts > WARN_AFTER_ATTEMPTS and (misconfigured or now - outage.began >= OUTAGE_SECONDS)
        if lasting and not outage.warned:
            outage.warned = True
            log.warning("Cannot connect to %s: %s", address, reason)
        elif changed:
            log.info("Cannot connect to %s: %s", address, reason)

    def reached(self, address: str) -> None:
        """End the outage of an address, if it has one."""
        self._outages.pop(address, None)

    def resolved(self, name: str) -> None:
        """End an outage that DNS caused. A seed name is then dialled by its addresses, so it is never `reached`."""
        if name in self._outages and "DNS resolution failed" in self._outages[name].reason:
            del self._outages[name]

    def status(self) -> dict[str, dict[str, Any]]:
        """Return the value of `status()["unreachable"]`."""
        return {
            address: {"reason": outage.reason, "times": outage.attempts, "at": outage.at}
            for address, outage in dict(self._outages).items()
        }
