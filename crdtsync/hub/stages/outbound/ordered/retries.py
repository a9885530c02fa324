"""When to try the dead letters again that a write of another record can cure.

They are tried in sweeps, a batch at a time, so that memory is bounded.  After a batch that cures nothing they rest,
so that they take about a tenth of the writer's time.  Refusals are slow, so batches start small.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence

from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.support.clock import Clock

KEYS_MIN = 50  # of each flow in a batch
KEYS_MAX = 800
REST_FACTOR = 9
REST_MAX = 20.0  # s
PAUSE_MIN = 0.5  # s between sweeps if anything was written meanwhile
PAUSE_MAX = 10.0  # otherwise it doubles up to this, since an application may add the missing row too


class Retries:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._sweeps: dict[Delivery, Iterator[str]] = {}
        self._rested_at = self._swept_at = 0.0
        self._pause, self._size = PAUSE_MIN, KEYS_MIN
        self._size_min = KEYS_MIN  # it grows with each sweep, so that rows which are in each other's way come together

    def notice_write(self) -> None:
        self._pause = PAUSE_MIN

    def take(self, deliveries: Sequence[Delivery]) -> dict[Delivery, list[str]]:
        """The keys to try now.  Call `tried` afterwards, if there are any."""
        now = self._clock.monotonic()
        if now < self._rested_at:
            return {}
        self._sweeps = {delivery: keys for delivery, keys in self._sweeps.items() if delivery in deliveries}
        if not self._sweeps and now >= self._swept_at + self._pause:
            self._sweeps = {
                delivery: delivery.failures.curable() for delivery in deliveries if delivery.failures.may_be_cured
            }
            self._pause = min(2 * self._pause, PAUSE_MAX)
            self._size_min = min(self._size_min + KEYS_MIN // 2, KEYS_MAX) if self._sweeps else KEYS_MIN
        batch = {}
        for delivery, sweep in list(self._sweeps.items()):
            size = min(self._size, delivery.size) if delivery.flow.rate else self._size
            batch[delivery] = list(itertools.islice(sweep, size))
            if len(batch[delivery]) < size:
                del self._sweeps[delivery]
            self._swept_at = now
        return {delivery: keys for delivery, keys in batch.items() if keys}

    def tried(self, seconds: float, *, has_cured: bool) -> None:
        if has_cured:
            self.notice_write()
        self._size = min(2 * self._size, KEYS_MAX) if has_cured else self._size_min
        self._rested_at = self._clock.monotonic() + (0 if has_cured else min(REST_FACTOR * seconds, REST_MAX))

    @property
    def is_busy(self) -> bool:
        return bool(self._sweeps) and self._clock.monotonic() >= self._rested_at
