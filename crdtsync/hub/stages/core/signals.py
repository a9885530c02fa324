"""What one part of a hub has to know of another's work.  Each fact has one owner, and lasts only while the hub runs."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable
from itertools import chain

from crdtsync.hub.mapping.pages import Item
from crdtsync.hub.records.work import Work
from crdtsync.hub.store.links.intent import Creations
from crdtsync.hub.tasks.steps import Signal, Steps, Task, Wait

CRITICAL_WAIT_MAX = 1.0  # s for which other work stands back at a time
CRITICAL_LOOK = 0.001  # s
TURNAROUND_WAIT_MAX = 0.5  # s for which a stream stands back for one turnaround
BACKLOG_EVENTS = 500  # in one page of a stream.  A hub that keeps up gets smaller pages
BACKLOG_SECONDS = 2.0  # after such a page, in which its changes are delivered
BACKLOG_WAIT_MAX = 10.0  # s for which a step of routine work stands back


class WritesInFlight:
    """The two-way writes that await their results, by the prefix of their links.  Their planners own it."""

    def __init__(self) -> None:
        self.items: dict[str, list[Item]] = {}
        self.creations: dict[str, dict[str, Creations]] = defaultdict(dict)  # of the last plan, first by entity
        self.awaited_log: dict[str, float] = {}  # the time up to which the log has to be read before the next plan

    def note_changes(self, work: Work) -> None:
        """Take the records that a unit may change out of `Creations.shared`.  Call it before the commit."""
        for entity, records in work.entities.items():
            for shared in (each.shared for each in self.creations[entity].values() if each.shared):
                for key in chain(records.expanded, records.moved, records.settled.changed if records.settled else ()):
                    shared.pop(key, None)

    def follow_renames(self, moved_links: Iterable[tuple[str, str, str]]) -> None:
        """So that a result reaches the record under its new key.  It takes (prefix, old key, new key)."""
        for prefix, old_key, new_key in moved_links:
            for item in self.items.get(prefix, ()):
                if (item.renamed_to or item.write.key) == old_key:
                    item.renamed_to = new_key


class Watermarks:
    """By name, the time up to which one part has done its work."""

    def __init__(self) -> None:
        self._until: dict[str, float] = {}
        self._awaited: dict[str, float] = {}
        self._urgent_until = 0.0

    def advance(self, name: str, until: float) -> None:
        self._until[name] = until

    def has_reached(self, name: str, moment: float) -> bool:
        if self._until.get(name, 0) >= moment:
            return True
        self.await_time(name, moment)
        return False

    def await_time(self, name: str, moment: float) -> None:
        """Note that a task waits for the work to reach a time."""
        self._awaited[name] = max(self._awaited.get(name, 0), moment)

    def is_awaited(self, name: str) -> bool:
        return self._awaited.get(name, 0) > self._until.get(name, 0)

    def hurry(self, moment: float) -> None:
        """Note that the waits for the times up to this one are urgent."""
        self._urgent_until = max(self._urgent_until, moment)

    def is_urgent(self, name: str) -> bool:
        return min(self._awaited.get(name, 0), self._urgent_until) > self._until.get(name, 0)

    def is_behind(self, name: str, moment: float) -> bool:
        """Whether the work has yet to reach that time.  False if another process does the work."""
        return self._until.get(name, moment) < moment


class Progress:
    """How far the background work has come, for the parts that must not start on incomplete records."""

    def __init__(self) -> None:
        self.unfollowed: set[str] = set()  # `runtime/merging.py`: entities with unmerged writes from before its start
        self.merged_links = Watermarks()  # `runtime/merging.py`: other nodes' edits, by entity, in monotonic time
        self.derived = Watermarks()  # `derived/`: by entity, in monotonic time
        self.streams = Watermarks()  # `inbound/streams.py`: by system, what its stream has brought
        self.deliveries = Watermarks()  # `outbound/delivery.py`: by flow, the changes that it has delivered


class Backpressure:
    """Lets critical flows, the receiver of webhooks, turnarounds and backlogs go first.

    In a *turnaround*, a two-way loop confirms a large batch and plans the next, while its database is idle.  Both need
    the pipeline's lock.  If the streams stand back, they store their pages while the database works instead.
    """

    def __init__(self) -> None:
        self.receiving_cpu = 0.0  # s of processor time that the threads which answer webhooks have used so far
        self._behind: set[str] = set()
        self._turnarounds: dict[str, Signal] = {}  # by the name of the loop's task; each is set at its end
        self._backlog_until = -math.inf

    def note_behind(self, flows: Iterable[str]) -> None:
        """These critical flows have a backlog, and are working it off."""
        self._behind.update(flows)

    def note_idle(self, flows: Iterable[str]) -> None:
        """These flows have caught up, or have to wait themselves."""
        self._behind.difference_update(flows)

    def note_all_idle(self) -> None:
        self._behind.clear()

    def begin_turnaround(self, task: Task) -> None:
        self._turnarounds.setdefault(task.name, Signal())

    def end_turnaround(self, task: Task) -> None:
        """The loop writes again, has nothing to write, or has to wait itself."""
        if (ended := self._turnarounds.pop(task.name, None)) is not None:
            ended.set()

    def await_turnarounds(self) -> Steps[None]:
        """Wait for those that are under way.  One that takes too long is not awaited again."""
        for ended in list(self._turnarounds.values()):
            yield Wait(ended, TURNAROUND_WAIT_MAX)
            ended.set()

    def note_page(self, task: Task, events: int) -> None:
        """Take the size of each page of a stream."""
        if events >= BACKLOG_EVENTS:
            self._backlog_until = task.clock.monotonic() + BACKLOG_SECONDS

    def backlog_end(self, waiting_since: float) -> float:
        """Return the time of `Clock.monotonic` until which routine work stands back, as far as that is known now."""
        return min(self._backlog_until, waiting_since + BACKLOG_WAIT_MAX)

    def give_way(self, task: Task) -> Steps[None]:
        """Wait a bounded time for the critical flows."""
        deadline = task.clock.monotonic() + CRITICAL_WAIT_MAX
        while self._behind and not task.stopping and task.clock.monotonic() < deadline:
            yield CRITICAL_LOOK
