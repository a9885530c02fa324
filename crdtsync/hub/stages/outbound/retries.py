"""When to try the dead letters again whose cause can end without a change of their record.

They are tried in sweeps, a batch at a time, so that memory is bounded.  After a batch that cures nothing they rest,
so that they take about a tenth of the writer's time.  Refusals are slow, so batches start small.  A system with a quota
gets one of its usual batches, at ever longer intervals.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence

from crdtsync.hub.kit.equality import equal
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.stored import read_published
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EXISTS

KEYS_MIN = 50  # of each flow in a batch
KEYS_MAX = 800
REST_FACTOR = 9
REST_MAX = 20.0  # s
PAUSE_MIN = 0.5  # s between sweeps if anything was written meanwhile
PAUSE_MAX = 10.0  # otherwise it doubles up to this, since an application may add the missing row too
QUOTA_REST_MAX = 60.0  # s


class Retries:
    def __init__(self, pipeline: Pipeline, *, has_quota: bool) -> None:
        self._pipeline, self._clock, self._has_quota = pipeline, pipeline.clock, has_quota
        self._sweeps: dict[Delivery, Iterator[str]] = {}
        self._rested_at = self._swept_at = self._taken_at = self._rest = 0.0
        self._pause, self._size = PAUSE_MIN, KEYS_MIN
        self._size_min = KEYS_MIN  # it grows with each sweep, so that rows which are in each other's way come together

    def notice_write(self) -> None:
        self._pause = PAUSE_MIN

    def take(self, deliveries: Sequence[Delivery]) -> dict[Delivery, list[str]]:
        """The keys to try now.  Call `tried` afterwards, if there are any."""
        now = self._taken_at = self._clock.monotonic()
        if now < self._rested_at:
            return {}
        self._sweeps = {delivery: keys for delivery, keys in self._sweeps.items() if delivery in deliveries}
        if not self._sweeps and now >= self._swept_at + self._pause:
            self._sweeps = {
                delivery: delivery.failures.curable() for delivery in deliveries if delivery.failures.may_be_cured
            }
            self._pause = min(2 * self._pause, PAUSE_MAX)
            self._size_min = min(self._size_min + KEYS_MIN // 2, KEYS_MAX) if self._sweeps else KEYS_MIN
            self._rest = self._rest if self._sweeps else 0
        batch = {}
        for delivery, sweep in list(self._sweeps.items()):
            size = min(self._size, delivery.size) if delivery.flow.rate or self._has_quota else self._size
            batch[delivery] = list(itertools.islice(sweep, size))
            if len(batch[delivery]) < size:
                del self._sweeps[delivery]
            self._swept_at = now
        return {delivery: keys for delivery, keys in batch.items() if keys}

    def tried(self, *, has_cured: bool) -> None:
        if has_cured:
            self.notice_write()
        self._size = min(2 * self._size, KEYS_MAX) if has_cured else self._size_min
        now = self._clock.monotonic()
        rest = min(REST_FACTOR * (now - self._taken_at), REST_MAX)
        if self._has_quota:
            rest = min(max(rest, 2 * self._rest, PAUSE_MIN), QUOTA_REST_MAX)
        self._rest = 0 if has_cured else rest
        self._rested_at = now + self._rest

    @property
    def is_busy(self) -> bool:
        return bool(self._sweeps) and self._clock.monotonic() >= self._rested_at

    def forget_letters(self, delivery: Delivery, keys: list[str]) -> None:
        """Remove the dead letters of records that need no write any more.

        One that awaits a rename or an answer keeps its letter.  So does a two-way record that another node may have yet
        to merge.
        """
        if delivery.route.two_way and not self._pipeline.merging:
            rows = self._pipeline.state.rows.packed(state.merged_prefix(delivery.flow.entity), keys)
            keys = [key for key, row in zip(keys, rows, strict=True) if not read_published(row).exists]
        work = Work(self._pipeline.state)
        keys = [key for key in keys if not _is_still_refused(work, delivery, key)]
        for key in Places(work, delivery.route).writable(keys)[0]:
            delivery.failures.remove(work, key)
        self._pipeline.committer.commit(work)


def _is_still_refused(work: Work, delivery: Delivery, key: str) -> bool:
    """Whether a refused value is held or still due.  Without its letter, that value would never be sent again.

    It is due if an answer has released its record since the retry was planned.
    """
    if not delivery.route.two_way:
        return False
    record = work.record(delivery.flow.entity, key)
    merged, link = record.merged, work.link(record, delivery.route.link_prefix)
    wanted = merged.values | {EXISTS: merged.exists}
    return any(
        merged.held_in(delivery.flow.link, name) or (equal(value, wanted.get(name)) and not link.has(name, value))
        for name, value in link.refused.items()
    )
