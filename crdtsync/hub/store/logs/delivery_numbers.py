"""What the hub stores of the numbers of its deliveries to one database, to notice that either has gone back in time."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Literal

from crdtsync.hub.kit.delivery_numbers import DeliveryNumber
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

PER_TERM = 10**9  # a number is its term times this, plus its place in the term.  A fence has the place 0
GONE_BACK = "{system} lacks the hub's last delivery, as after a failover or a restore."

Mismatch = Literal["", "gone back", "unknown"]


def has_gone_back(found: Mapping[int, int], committed: Mapping[int, int]) -> bool:
    return any(found.get(writer, 0) < number for writer, number in committed.items())


class StoredNumbers:
    def __init__(self, store: State, system: str) -> None:
        self._store, self._rows = store, store.rows
        prefix = f"{state.DELIVERIES}{system}/"
        self._term, self._committed, self._mismatch = prefix + "term", prefix + "committed", prefix + "mismatch"
        self._sending = prefix + "sending/"  # + flow
        self._unheard = prefix + "unheard"

    @property
    def term(self) -> int:
        return int(self._rows.get(self._term, 0))

    def begin_term(self, highest: int) -> int:
        """Return the number of a new term's fence, once the term is on disk.

        The clock keeps a term from being used again after both the hub and the database were restored.
        """
        term = max(int(self._store.clock.time()), self.term + 1, highest // PER_TERM + 1)
        self._rows.put(self._term, term)
        self._store.node.sync()
        return term * PER_TERM

    def committed(self, hub: str) -> dict[int, int]:
        """Return each writer's last number whose commit was answered.  After a crash it may be an earlier one."""
        owner, pairs = self._rows.get(self._committed, ("", ()))
        return dict(pairs) if owner == hub else {}

    def note_committed(self, number: DeliveryNumber) -> None:
        numbers = self.committed(number.hub) | {number.writer: number.value}
        self._rows.put(self._committed, [number.hub, list(numbers.items())])

    @property
    def has_unheard(self) -> bool:
        """Whether a node that is lost has made deliveries of which only the unread part of the log knows."""
        return bool(self._rows.get(self._unheard))

    @has_unheard.setter
    def has_unheard(self, value: bool) -> None:
        self._rows.put(self._unheard, value)

    def lacks_results(self, flows: Iterable[str]) -> bool:
        """Return whether the last delivery of any of these flows may have been applied without a stored result."""
        return any(self._rows.get(self._sending + flow) for flow in flows)

    def note_sending(self, flow: str, *, lacks_results: bool) -> None:
        self._rows.put(self._sending + flow, lacks_results)

    @property
    def has_noted_mismatch(self) -> bool:
        return self._rows.get(self._mismatch) is not None

    @property
    def mismatch(self) -> Mismatch:
        """What a fence has found, unless a gap has been opened since."""
        found: Mismatch = self._rows.get(self._mismatch, "")
        return found if self._rows.get(self._committed) else ""

    def compare(self, found: Mapping[int, int], committed: Mapping[int, int], term: int | None) -> None:
        """Note a `mismatch` between the database's numbers and those that the hub had before it read them.

        `term` is None if another node may have begun a term of which this one has not heard.
        """
        if has_gone_back(found, committed):
            self._rows.put(self._mismatch, "gone back")
        elif committed and term is not None and max(found.values()) // PER_TERM > term:
            self._rows.put(self._mismatch, "unknown")

    def forget(self) -> None:
        """Call it for a gap that accounts for any mismatch, so that one incident opens no second gap."""
        for key in self._committed, self._mismatch:
            if self._rows.get(key) is not None:
                self._rows.delete(key)
