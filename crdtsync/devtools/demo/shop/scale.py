"""What differs in a long run, so that even the whole year takes less than an hour.

Every run sells all its lines, and compares all products in all systems.
"""

from __future__ import annotations

from typing import Any, NamedTuple

SHORT_LINES_MAX = 20_000
MEDIUM_LINES_MAX = 200_000
POLL_SECONDS_MIN = 2
LINES_PER_POLL_SECOND = 50_000
PATIENCE = 60  # seconds without progress after which the demo stops waiting
LINES_PER_PATIENCE = 50_000  # in a long run, one poll can take a quarter of an hour
POLLS_PER_ERP_WRITE = 4
# Long runs trade latency for throughput: each node flushes, pushes and writes checkpoints in larger batches.
BULK_NODE_SETTINGS = {
    "flush_interval": 0.05,
    "push_delay": 0.1,
    "checkpoint_interval": 15,
    "cache_bytes_max": 256 << 20,
}
ZEROED_MAX = 2000  # products whose prices the bad script changes; each is written twice to each system


class Scale(NamedTuple):
    lines: int

    @property
    def is_long(self) -> bool:
        """Then products are only polled: the webhooks that echo each stock write would take most of the time."""
        return self.lines > SHORT_LINES_MAX

    @property
    def household_ending(self) -> str:
        """Only the orders of the households whose number ends like this go to the ERP and are shipped."""
        if not self.is_long:
            return ""
        return "0" if self.lines <= MEDIUM_LINES_MAX else "00"

    @property
    def poll_seconds(self) -> int:
        """The shops' `poll_interval`."""
        return max(self.lines // LINES_PER_POLL_SECOND, POLL_SECONDS_MIN)

    @property
    def erp_write_seconds(self) -> int:
        """Between two writes of the changed products to the ERP.  0: at once."""
        return POLLS_PER_ERP_WRITE * self.poll_seconds if self.is_long else 0

    @property
    def node_settings(self) -> dict[str, Any]:
        """Return the settings for the hub's node and the tills' nodes."""
        return BULK_NODE_SETTINGS if self.is_long else {}

    @property
    def patience(self) -> int:
        return PATIENCE * (1 + self.lines // LINES_PER_PATIENCE)
