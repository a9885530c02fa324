"""Reads and writes the members of a sorted set, and keeps its index by score. `prefix` is always that of the set."""

from __future__ import annotations

from sortedcontainers import SortedList

from crdtsync.datatypes import sortedset
from crdtsync.datatypes.sortedset import MEMBER_BYTES_MAX, SCORES, Condition, member_in, score_of
from crdtsync.redis.indexes import Index
from crdtsync.redis.keyspace import SORTED_SET, Keyspace
from crdtsync.redis.transaction import Transaction
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import remove_below

Entry = tuple[float, bytes]  # a score and its member, which sort as in Redis


def _cells(space: Keyspace, prefix: bytes, member: bytes) -> list[Row]:
    return space.rows(sortedset.cells_prefix(prefix, member)) if space.has_cells(prefix) else []


def get(space: Keyspace, prefix: bytes, member: bytes) -> float | None:
    """Return a member's score, or None. The key must not have expired."""
    if len(member) > MEMBER_BYTES_MAX:
        return None
    return score_of(space.get(prefix + SCORES + member), _cells(space, prefix, member))


def listed_in(space: Keyspace, prefix: bytes, rows: list[Row]) -> set[bytes]:
    """Return the members that a scan reports for these live rows. Cells count only for a member that has no value."""
    found = ((rowkey[len(prefix)], member_in(rowkey, len(prefix))) for rowkey, _ in rows)
    return {member for kind, member in found if kind == SCORES[0] or not space.has(prefix + SCORES + member)}


def put(
    space: Transaction, prefix: bytes, member: bytes, score: float, condition: Condition = Condition.ALWAYS
) -> None:
    """Set a score, even if it is the same, so as to win over a concurrent removal. Raises ValueTooLarge."""
    sortedset.put_score(space.bounded, prefix, sortedset.check_member(member), score, condition)
    for rowkey, _ in _cells(space, prefix, member):
        space.remove_row(rowkey)


def increment(space: Transaction, prefix: bytes, member: bytes, step: float) -> None:
    space.incremented[prefix] = True
    sortedset.add_to_score(space.bounded, prefix, sortedset.check_member(member), step)


def remove(space: Transaction, prefix: bytes, member: bytes) -> None:
    space.remove_row(prefix + SCORES + member)
    for rowkey, _ in _cells(space, prefix, member):
        space.remove_row(rowkey)


def remove_expired(space: Transaction, prefix: bytes, member: bytes) -> None:
    """Remove a member of a key that reads as absent, so that a renewal does not show it again."""
    if len(member) <= MEMBER_BYTES_MAX:
        space.remove_row(prefix + SCORES + member)
        remove_below(space.bounded, sortedset.cells_prefix(prefix, member))


class Ranking(Index):
    """`order` has the Entry of each member."""

    def __init__(self, prefix: bytes) -> None:
        super().__init__(prefix)
        self.order = SortedList()
        self.entries: dict[bytes, Entry] = {}  # by member

    def __len__(self) -> int:
        return len(self.entries)

    def name_in(self, rowkey: bytes) -> bytes:
        return member_in(rowkey, len(self.prefix))

    def load(self, space: Keyspace, rows: list[Row]) -> None:
        skip = len(self.prefix)
        for rowkey, image in rows:  # all values come before all cells
            if rowkey[skip] == SCORES[0]:
                self._set(rowkey[skip + 1 :], score_of(image))
            else:
                self.refresh(space, member_in(rowkey, skip))

    def refresh(self, space: Keyspace, name: bytes) -> None:
        self._set(name, get(space, self.prefix, name))

    def _set(self, member: bytes, score: float | None) -> None:
        if (entry := self.entries.pop(member, None)) is not None:
            self.order.remove(entry)
        if score is not None:
            entry = self.entries[member] = score, member
            self.order.add(entry)


def ranking(space: Keyspace, head: bytes) -> Ranking:
    """Return a key's ranking, which is empty if it is absent. Raises ErrorReply for another type, and NotIndexed."""
    return space.index(Ranking, head, SORTED_SET)
