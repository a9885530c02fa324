"""The records that wait for held rows, in groups that have to be delivered together."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field

from crdtsync.hub.kit.row_locks import RowName
from crdtsync.hub.stages.outbound.held_rows import HeldRow
from crdtsync.hub.stages.outbound.ordered.ties import Tie, TiedChange, record_tie


@dataclass(eq=False)
class Group:
    """It waits while it has a held row.  Afterwards it lasts until it is delivered, since it may meet another."""

    held: set[HeldRow] = field(default_factory=set)
    flows: set[str] = field(default_factory=set)  # of its rows
    ties: list[Tie] = field(default_factory=list)  # that it offers
    kept: dict[RowName, bool] = field(default_factory=dict)  # what was taken out of turns, and whether it was forced


class Waiting:
    """Each tie belongs to one group.  A change that connects two groups merges them."""

    def __init__(self) -> None:
        self.groups: list[Group] = []
        self._by_tie: dict[Tie, Group] = {}

    @property
    def size(self) -> int:
        return len(self._by_tie)

    def group_of(self, record: RowName) -> Group | None:
        return self._by_tie.get(record_tie(record))

    def add_row(self, row: HeldRow, ties: list[Tie]) -> None:
        self.groups.append(group := Group({row}, {row.lock.flow.name}))
        self._offer(group, ties)

    def add_changes(self, changes: Iterable[TiedChange]) -> None:
        """Add those that depend on a group, directly or through each other."""
        needing: dict[Tie, list[TiedChange]] = defaultdict(list)
        for change in changes:
            for tie in change.needs:
                needing[tie].append(change)
        offered = [tie for tie in needing if tie in self._by_tie]
        while offered:
            for change in needing.pop(tie := offered.pop(), ()):
                self._by_tie[tie].flows.add(change.record[0])
                self._offer(self._by_tie[tie], change.offers)
                offered += change.offers

    def remove(self, group: Group) -> None:
        self.groups.remove(group)
        for tie in group.ties:
            del self._by_tie[tie]

    def _offer(self, group: Group, ties: list[Tie]) -> None:
        for tie in ties:
            if (other := self._by_tie.get(tie)) is None:
                self._by_tie[tie] = group
                group.ties.append(tie)
            elif other is not group:
                group = self._merge(*sorted((group, other), key=lambda each: len(each.ties)))

    def _merge(self, smaller: Group, larger: Group) -> Group:
        self.groups.remove(smaller)
        self._by_tie |= dict.fromkeys(smaller.ties, larger)
        larger.held |= smaller.held
        larger.flows |= smaller.flows
        larger.ties += smaller.ties
        larger.kept |= smaller.kept
        return larger
