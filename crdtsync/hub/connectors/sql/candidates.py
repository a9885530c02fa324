"""Finds, in one scan of a new table, where the rows of a replay can be; see `replay.py`.

No index serves a row that is known only by its values, so each edit would otherwise read the whole table.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any

from crdtsync.hub.connectors.sql.dialect import KEYS_AT_ONCE, Row, SqlRows
from crdtsync.hub.connectors.sql.switching import Switch
from crdtsync.hub.connectors.sql.tables import Table

Values = dict[str, Any]  # by the old table's column, as `SqlRows.read` returns them

KINDS = ("integer", "uuid", "date", "datetime", "text")  # whose equal values are read alike
CONDITION_CHARACTERS_MAX = 1 << 20  # for one column


class Candidates:
    """`names` has the new table's columns, by those of the old one that have the same definition."""

    def __init__(self, switch: Switch, db: SqlRows[Any], new: Table, names: Mapping[str, str]) -> None:
        self._switch, self._db, self._new = switch, db, new
        self._names = {old: name for old, name in names.items() if db.kind_of(new, name) in KINDS}
        self._places: dict[str, list[Row]] | None = None  # by the values in those columns

    def find(self, rows: Sequence[Values]) -> None:
        db, table, locator = self._db, self._new, self._switch.locator(self._new)
        if not (locator and self._names):
            return
        conditions = (self._having_any(name, [row[old] for row in rows]) for old, name in self._names.items())
        where = " AND ".join(each for each in conditions if len(each) <= CONDITION_CHARACTERS_MAX) or "1 = 1"
        selected, wanted = db.selections(table, [*locator, *self._names.values()]), set(map(self._name_of, rows))
        self._places = defaultdict(list)
        for found in db.read(table, f"SELECT {selected} FROM {table.rows} WHERE {where}"):
            if (name := repr(list(found[len(locator) :]))) in wanted and len(self._places[name]) <= KEYS_AT_ONCE:
                self._places[name].append(found[: len(locator)])

    def condition_for(self, row: Values) -> str:
        """Return a condition that every row has met which was equal to this one at the time of the scan."""
        if self._places is None or len(places := self._places[self._name_of(row)]) > KEYS_AT_ONCE:
            return "1 = 1"
        return self._switch.located(self._db, self._new, places) if places else "1 = 0"

    def _name_of(self, row: Values) -> str:
        return repr([row[old] for old in self._names])

    def _having_any(self, name: str, values: Sequence[Any]) -> str:
        column, literals = self._new.quote(name), {self._db.literal(self._new, name, value) for value in values}
        listed = f"{column} IN ({', '.join(sorted(literals))})"
        return f"({listed} OR {column} IS NULL)" if None in values else listed
