"""Lists the edits of an old table since its baseline, so that a switch need not read that table under its lock.

An entry is a row with a gain: 1 if the old table has got it, and -1 if it has lost it.  The journal is *complete* when
the baseline and all entries add up to the old table.  One comparison without a lock completes it, and triggers keep it
complete until the switch.  An entry is marked as done in the transaction that repeats it; see `replay.py`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Any

from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.sql.dialect import KEYS_AT_ONCE, Row, SqlRows
from crdtsync.hub.connectors.sql.spool import spooled
from crdtsync.hub.connectors.sql.switching import DONE, GAIN, HAD, Replayed, Switch, insertion, updating
from crdtsync.hub.connectors.sql.tally import Difference, Tally, new_tally
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.spec import Flow

DIGESTS_AT_ONCE = 20_000  # whose rows one scan looks for


class Journal:
    """It compares the `columns` of the old table.  Each method may raise Unavailable."""

    def __init__(self, switch: Switch, db: SqlRows[Any], flow: Flow, tables: Replayed, columns: Sequence[str]) -> None:
        self._switch, self._db, self._flow, self._columns = switch, db, flow, columns
        with db.session():
            self._old = db.table_of(tables.old)
        self._baseline, self._table = (switch.like(self._old, name) for name in (tables.baseline, tables.journal))
        self._digest = switch.digest_of(db, self._old, columns)

    def is_complete(self) -> bool:
        with self._db.session():
            return not list(self._db.read(self._old, f"{self._comparison()} LIMIT 1"))

    def complete(self) -> None:
        """Add the entries that it lacks.  Raises Refused if one does not fit the old table's present types.

        Without triggers and a lock, a row may change again between two queries.  Then nothing is added, since half
        an update would pass for a deletion.
        """
        with new_tally() as lacking:
            with self._db.session():
                pages = spooled(page for page in chunks(self._db.read(self._old, self._comparison()), DIGESTS_AT_ONCE))
                if not all(self._find_rows(page, lacking) for page in pages):
                    return
            if lacking.size:
                with self._db.attempt(self._flow):
                    for some in chunks(lacking.edits(), KEYS_AT_ONCE):
                        self._db.run([self._insertion(each) for (each,) in some])

    def _comparison(self) -> str:
        """Return the query for the digests that lack entries.  It is one statement, so that it sees one snapshot."""
        parts = (
            f"SELECT {self._digest} AS digest, 1 AS gain, 0 AS had FROM {self._old.rows}",
            f"SELECT {self._digest}, -1, 1 FROM {self._baseline.rows}",
            f"SELECT {self._digest}, -{GAIN}, {GAIN} * {DONE} FROM {self._table.rows} WHERE {DONE} IS NOT NULL",
        )
        rows = " UNION ALL ".join(parts)
        return f"SELECT digest, sum(gain), sum(had) FROM ({rows}) t GROUP BY digest HAVING sum(gain) != 0"

    def _find_rows(self, digests: list[Row], found: Tally) -> bool:
        """Return whether each digest has a row.  One that has left the old table since is in the journal."""
        wanted = {as_text(digest): (int(gain), int(had)) for digest, gain, had in digests}
        for table in (self._old, self._baseline, self._table):
            for digest, *row in self._rows_with(wanted, table.rows) if wanted else ():
                if numbers := wanted.pop(as_text(digest), None):
                    found.add(self._difference(row, *numbers))
        return not wanted

    def _rows_with(self, digests: Collection[str], table: str) -> Iterator[Row]:
        selected, listed = self._db.selections(self._old, self._columns), ", ".join(map(sql.literal, digests))
        query = f"SELECT {self._digest}, {selected} FROM {table} WHERE {self._digest} IN ({listed})"
        return self._db.read(self._old, query)

    def _difference(self, row: Row, gain: Any, had: Any) -> Difference:
        return Difference(dict(zip(self._columns, row, strict=True)), int(gain), None if had is None else int(had))

    def _insertion(self, entry: Difference) -> str:
        values = {name: self._db.literal(self._table, name, value) for name, value in entry.row.items()}
        return insertion(self._db, self._table, values | {GAIN: str(entry.gain), HAD: str(entry.had), DONE: "0"})

    def read_pending(self, pending: Tally) -> None:
        selected = f"{self._switch.entry_id}, {GAIN}, {HAD}, {self._db.selections(self._table, self._columns)}"
        with self._db.session():
            query = f"SELECT {selected} FROM {self._table.rows} WHERE {DONE} = 0"
            for id, gain, had, *row in self._db.read(self._table, query):
                pending.add(self._difference(row, gain, had), as_text(id))

    def mark_as_done(self, entries: Tally) -> None:
        """Call it within an attempt.  MySQL's ON UPDATE would change a time, unless its column is assigned."""
        times = (name for name in self._columns if self._db.kind_of(self._table, name) == "datetime")
        values = {DONE: "1"} | {name: self._table.quote(name) for name in times}
        for ids in chunks(map(sql.literal, entries.ids()), KEYS_AT_ONCE):
            self._db.run([updating(self._table, values, f"{self._switch.entry_id} IN ({', '.join(ids)})")])


def as_text(value: Any) -> str:
    return value.decode() if isinstance(value, bytes) else str(value)
