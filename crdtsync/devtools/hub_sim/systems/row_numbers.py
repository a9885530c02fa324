"""Gives each row of a database a number that it keeps through all changes of its key.  Only the journal shows it."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from crdtsync.devtools.hub_sim.systems.engine import Recorded
from crdtsync.devtools.hub_sim.systems.journal import Row

Place = tuple[object, ...]  # a table's name, and the values of a key


class RowNumbers:
    """Equal rows of a table without a primary key are not told apart."""

    def __init__(self, new_number: Callable[[], int]) -> None:
        self._new_number = new_number
        self._rows: dict[Place, tuple[int, Row]] = {}

    def copy(self) -> RowNumbers:
        copy = RowNumbers(self._new_number)
        copy._rows = dict(self._rows)
        return copy

    def rows(self) -> dict[tuple[str, int], Row]:
        """By table and number."""
        return {(str(place[0]), number): row for place, (number, row) in self._rows.items()}

    def follow(self, changes: Sequence[Recorded], single_statements: Sequence[range]) -> list[tuple[int, Recorded]]:
        """The changes of a commit, each with its row's number.  Those of one row in a single statement become one."""
        numbered: dict[object, tuple[int, Recorded]] = {}
        for change in changes:
            number = self._number(change)
            statement = next((versions for versions in single_statements if change.version in versions), change.version)
            _, first = numbered.get((number, statement), (number, change))
            numbered[number, statement] = (number, first._replace(after=change.after))
        return list(numbered.values())

    def _number(self, change: Recorded) -> int:
        known = self._rows.pop(_place(change, change.before), None) if change.before else None
        number = known[0] if known else self._new_number()
        if change.after:
            self._rows[_place(change, change.after)] = (number, change.after)
        return number


def _place(change: Recorded, row: Row) -> Place:
    return (change.table, *(repr(row[name]) for name in change.key))
