"""When the hub tries again to make an object that a database has refused.

An attempt can read a whole table and hold up its writes, so the pause doubles with each refusal.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Generic, TypeVar

from crdtsync.hub.kit.catalogue import SchemaRefused
from crdtsync.support.clock import Clock

RETRY_SECONDS = 1.0  # after the first refusal
RETRY_SECONDS_MAX = 300.0
SHORTEST_SHARE = 0.05  # of a pause, that remains after a change of schema
SILENT_ATTEMPTS = 4  # after which a refusal that may pass is a warning too

Id = TypeVar("Id")


@dataclass
class Refusal:
    error: SchemaRefused
    attempts: int
    retry_at: float
    earliest_retry_at: float

    @property
    def deserves_warning(self) -> bool:
        return not self.error.is_passing or self.attempts > SILENT_ATTEMPTS


class Retries(Generic[Id]):
    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.refusals: dict[Id, Refusal] = {}  # the last one of each object

    @property
    def is_any_due(self) -> bool:
        return any(each.retry_at <= self._clock.monotonic() for each in self.refusals.values())

    def must_wait(self, id: Id) -> bool:
        return id in self.refusals and self.refusals[id].retry_at > self._clock.monotonic()

    def note(self, id: Id, error: SchemaRefused) -> None:
        attempts = self.refusals[id].attempts if id in self.refusals else 0
        pause = min(RETRY_SECONDS * 2 ** min(attempts, 20), RETRY_SECONDS_MAX)
        now = self._clock.monotonic()
        self.refusals[id] = Refusal(error, attempts + 1, now + pause, now + SHORTEST_SHARE * pause)

    def shorten_pauses(self) -> None:
        """Call it after a change of schema, which may have removed the causes.  Some schemas change all the time."""
        for refusal in self.refusals.values():
            refusal.retry_at = refusal.earliest_retry_at

    def keep_only(self, is_still_refused: Callable[[Id], bool]) -> None:
        self.refusals = {id: each for id, each in self.refusals.items() if is_still_refused(id)}
