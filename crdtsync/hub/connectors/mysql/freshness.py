"""Tells from one small answer whether the catalogue has to be read again.

It has to when the server has counted a statement that may change it.  The server counts a statement when it begins, so
the catalogue is also read 1, 2, 4 and so on seconds later.
"""

from __future__ import annotations

import math
import time
from dataclasses import dataclass

from crdtsync.hub.connectors.mysql.queries import COUNTERS
from crdtsync.hub.connectors.mysql.reader import Reader

KEPT_SECONDS_MAX = 600.0


@dataclass(frozen=True)
class Freshness:
    """Says when the catalogue was read, and what the server had counted by then."""

    counters: object = None
    changed_at: float = 0.0
    read_at: float = -math.inf

    @property
    def has_expired(self) -> bool:
        return time.monotonic() >= self.read_at + min(max(self.read_at - self.changed_at, 1.0), KEPT_SECONDS_MAX)

    def holds(self, reader: Reader) -> bool:
        return not self.has_expired and reader.rows(COUNTERS) == self.counters

    def renewed(self, reader: Reader) -> Freshness:
        """Return that of what the present look reads."""
        counters = reader.rows(COUNTERS)
        return Freshness(counters, self.changed_at if counters == self.counters else reader.as_of, reader.as_of)
