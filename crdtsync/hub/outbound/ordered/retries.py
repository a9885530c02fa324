"""When to try the dead letters again that a write of another record can cure.

They are tried in sweeps, a batch at a time, so that memory is bounded.  Batches that cure nothing take at most a tenth
of the writer's time.
"""

from __future__ import annotations

import itertools
import time
from collections.abc import Iterator, Sequence

from crdtsync.hub.outbound.ordered.member import Member

KEYS_AT_ONCE = 250  # of each flow
REST_FACTOR = 9
PAUSE_MIN = 0.5  # s between sweeps if anything was written meanwhile
PAUSE_MAX = 10.0  # otherwise it doubles up to this, since an application may add the missing row too


class Retries:
    def __init__(self) -> None:
        self._sweeps: dict[Member, Iterator[str]] = {}
        self._rested_at = self._swept_at = 0.0
        self._pause = PAUSE_MIN

    def notice_write(self) -> None:
        self._pause = PAUSE_MIN

    def take(self, members: Sequence[Member]) -> dict[Member, list[str]]:
        """The keys to try now.  Call `tried` afterwards, if there are any."""
        now = time.monotonic()
        if now < self._rested_at:
            return {}
        self._sweeps = {member: keys for member, keys in self._sweeps.items() if member in members}
        if not self._sweeps and now >= self._swept_at + self._pause:
            self._sweeps = {member: member.failures.curable() for member in members if member.failures.may_be_cured}
            self._pause = min(2 * self._pause, PAUSE_MAX)
        batch = {}
        for member, sweep in list(self._sweeps.items()):
            size = min(KEYS_AT_ONCE, member.size) if member.flow.rate else KEYS_AT_ONCE
            batch[member] = list(itertools.islice(sweep, size))
            if len(batch[member]) < size:
                del self._sweeps[member]
            self._swept_at = now
        return {member: keys for member, keys in batch.items() if keys}

    def tried(self, seconds: float, *, has_cured: bool) -> None:
        if has_cured:
            self.notice_write()
        self._rested_at = time.monotonic() + (0 if has_cured else REST_FACTOR * seconds)

    @property
    def is_busy(self) -> bool:
        return bool(self._sweeps) and time.monotonic() >= self._rested_at
