"""Tells the status which row a delivery waits for, and which session holds it."""

from __future__ import annotations

import logging
import math

from crdtsync.hub.kit.row_locks import Holders, RowLocks
from crdtsync.hub.stages.core.worker import Worker

log = logging.getLogger("crdtsync.hub")

SHOWN_AFTER = 4.0  # s
LOOK_SECONDS = 10.0  # between two look-ups of the session
SHOWN_MAX = 5  # rows of one task
SESSIONS_MAX = 3  # that are named for one row


class HeldRow:
    """A lock that the hub has failed to get.  `lock` has one row, or none if only the table is known."""

    def __init__(self, worker: Worker, lock: RowLocks) -> None:
        """`worker` has the connector, and shows the row."""
        self.lock, self._worker, self._clock = lock, worker, worker.clock
        self._since, self._looked_at = self._clock.monotonic(), -math.inf
        self._holders, self._shown = Holders.of(lock, []), ""

    @property
    def seconds(self) -> float:
        return self._clock.monotonic() - self._since

    def holders(self) -> Holders:
        """Call it outside a transaction.  Raises Unavailable."""
        connector = self._worker.connector
        if self._clock.monotonic() >= self._looked_at + LOOK_SECONDS and connector.can("lock_holders"):
            self._holders = connector.lock_holders(self.lock, min(self.seconds, SHOWN_AFTER))
            self._looked_at = self._clock.monotonic()
        return self._holders

    def describe(self) -> str:
        flow, holders = self.lock.flow, self.holders()
        key = ", ".join(f"{name} = {value}" for name, value in holders.key.items())
        what = f"the row of {flow.resource} with {key}" if key else f"a lock that its write to {flow.resource} needs"
        who = " or ".join(map(str, holders.sessions[:SESSIONS_MAX])) or "another session"
        if (others := len(holders.sessions) - SESSIONS_MAX) > 0:
            who += f" or one of {others} more"
        verb = "is" if holders.is_certain or not holders.sessions else "may be"
        return f"The hub waits in {flow.system} for {what}, which {verb} held by {who}. {holders.advice}".rstrip()

    def show(self) -> None:
        """Keep it in the status until `hide`, if it has lasted long enough.  Raises Unavailable."""
        if self.seconds < SHOWN_AFTER or (not self._shown and len(self._all_shown()) >= SHOWN_MAX):
            return
        if (text := self.describe()) != self._shown:
            self.hide()
            log.warning("%s", text)
            self._worker.details["held_rows"], self._shown = [*self._all_shown(), text], text

    def hide(self) -> None:
        if self._shown:
            (texts := self._all_shown()).remove(self._shown)
            self._worker.details["held_rows"], self._shown = texts, ""

    def _all_shown(self) -> list[str]:
        """Return a copy, since the heartbeat reads the list in another thread."""
        return list(self._worker.details.get("held_rows", ()))
