"""What one part of a hub has to know of another's work.  Each fact has one owner, and lasts only while the hub runs."""

from __future__ import annotations

from collections.abc import Iterable

from crdtsync.hub.runtime.tasks.steps import Steps, Task
from crdtsync.hub.stages.core.pages import Item

CRITICAL_WAIT_MAX = 1.0  # s for which other work stands back at a time
CRITICAL_LOOK = 0.001  # s


class WritesInFlight:
    """The two-way writes that await their results, by the prefix of their links.  Their planners own it."""

    def __init__(self) -> None:
        self.items: dict[str, list[Item]] = {}
        self.awaited_log: dict[str, float] = {}  # the time up to which the log has to be read before the next plan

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

    def advance(self, name: str, until: float) -> None:
        self._until[name] = until

    def has_reached(self, name: str, moment: float) -> bool:
        return self._until.get(name, 0) >= moment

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
    """Lets critical flows and the receiver of webhooks go first."""

    def __init__(self) -> None:
        self.receiving_cpu = 0.0  # s of processor time that the threads which answer webhooks have used so far
        self._behind: set[str] = set()

    def note_behind(self, flows: Iterable[str]) -> None:
        """These critical flows have a backlog, and are working it off."""
        self._behind.update(flows)

    def note_idle(self, flows: Iterable[str]) -> None:
        """These flows have caught up, or have to wait themselves."""
        self._behind.difference_update(flows)

    def note_all_idle(self) -> None:
        self._behind.clear()

    def give_way(self, task: Task) -> Steps[None]:
        """Wait a bounded time for the critical flows."""
        deadline = task.clock.monotonic() + CRITICAL_WAIT_MAX
        while self._behind and not task.stopping and task.clock.monotonic() < deadline:
            yield CRITICAL_LOOK
