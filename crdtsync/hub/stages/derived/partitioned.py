"""Keeps a query's copy of the entities that have partitions, and brings it to a cut.

Partitions store a stream's pages at their own pace.  Read at any moment, one could show a deletion while another still
lacks the row that has replaced it.  So the last changes are read while the streams are held.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack

from crdtsync.hub.config.derived import held_systems
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.stages.core.layouts import Layouts
from crdtsync.hub.stages.derived.holds import HOLD_SECONDS, Hold
from crdtsync.hub.stages.derived.outlet import Answer, Feed, PartitionUnavailable
from crdtsync.hub.stages.derived.sources import Records
from crdtsync.hub.stages.partitions.exchange import Exchange
from crdtsync.hub.store.state import State
from crdtsync.query.views.definition import Definition

REST_FACTOR = 4  # after a cut, or a look that found nothing, the partitions are left alone for so many times as long
REST_SECONDS_MAX = 1.0


class PartitionedSources:
    """`apply` takes records into the copy, and counts those that differ.  The methods raise what `Feed.read` does."""

    def __init__(
        self,
        file: HubConfig,
        store: State,
        layouts: Layouts,
        exchange: Exchange,
        derived: str,
        definition: Definition,
        apply: Callable[[str, Records], int],
    ) -> None:
        self._clock, self._apply = store.clock, apply
        self.feeds = [
            Feed(exchange, derived, table, number, columns)
            for table, columns in definition.columns.items()
            if file.entities[table].is_partitioned
            for number in range(file.entities[table].partitions)
        ]
        self._holds = [Hold(store, layouts, system) for system in held_systems(file, derived)]
        self._unlisted = dict.fromkeys(self.feeds, "")  # the last key that each has listed
        self._rests_until = 0.0

    def load(self, is_stopping: Callable[[], bool]) -> None:
        """Copy all records.  After a failure, the next call goes on from there."""
        for feed in list(self._unlisted):
            while feed in self._unlisted and not is_stopping():
                if listed := self._read(feed, self._unlisted[feed]).listed:
                    self._apply(feed.entity, listed)
                    self._unlisted[feed] = next(reversed(listed))
                else:
                    del self._unlisted[feed]

    def take_some(self) -> bool:
        """Take the next changes of each partition.  Returns whether any has more."""
        began = self._clock.monotonic()
        answers = [self._read(feed) for feed in self.feeds]
        if not any(answer.changed for answer in answers):
            self._rest_after(began)
        return any(answer.is_behind for answer in answers)

    def compare(self, feed: Feed, after: str) -> tuple[int, str | None]:
        """Read a page again.  Returns in how many records the copy had missed a change, and its last key, if any."""
        answer = self._read(feed, after)
        differing = self._apply(feed.entity, answer.listed)
        return 0 if answer.is_behind else differing, next(reversed(answer.listed), None)

    def _read(self, feed: Feed, after: str | None = None) -> Answer:
        answer = feed.read(after)
        self._apply(feed.entity, answer.changed)
        return answer

    def rest_seconds(self) -> float:
        """Until the partitions should be read again."""
        return max(self._rests_until - self._clock.monotonic(), 0)

    def _rest_after(self, began: float) -> None:
        now = self._clock.monotonic()
        self._rests_until = now + min(REST_FACTOR * (now - began), REST_SECONDS_MAX)

    def take_to_cut(self, take_others: Callable[[], bool], is_stopping: Callable[[], bool]) -> bool:
        """Hold the streams, and take all changes.  Returns whether they end with the same whole transactions.

        `take_others` does the same for the entities without partitions.
        """
        began, answers, lasted = self._clock.monotonic(), list[tuple[Feed, Answer]](), list[bool]()
        try:
            with ExitStack() as held:
                ages = {}  # an interruption leaves the partitions with different pages, until those have come again
                for hold in self._holds:
                    if (age := hold.begin()) is None:
                        return False
                    held.callback(lambda hold: lasted.append(hold.end()), hold)
                    ages[hold.system] = age
                for feed in self.feeds:
                    answers.append((feed, feed.read(ages=ages)))
                    while answers[-1][1].is_behind and not is_stopping():
                        answers.append((feed, feed.read()))
                is_whole = take_others()
        finally:
            self._rest_after(began)
            for feed, answer in answers:  # only now, so that the streams do not wait for it
                self._apply(feed.entity, answer.changed)
        if not all(lasted):
            raise PartitionUnavailable(
                f"the partitions to answer while the streams are held, which is at most {HOLD_SECONDS:g} s. "
                "Check the load of their machines, and that the nodes which read the sources can be reached."
            )
        last_answers = dict(answers).values()
        return is_whole and all(last.is_whole and not last.is_behind for last in last_answers)
