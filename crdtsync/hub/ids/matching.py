"""Pairs the rows that a table had before the hub with the rows of other databases that have the same natural key."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from datetime import date, time
from decimal import Decimal
from typing import Any

from xxhash import xxh3_128_digest

from crdtsync.hub.ids.keys import as_id
from crdtsync.hub.ids.pairs import ROWS_AT_ONCE, Pair, Pairs

NaturalKeys = list[tuple[int, bytes]]  # a page of ids, each with a digest of its row's values

# A value pairs nothing if two rows of one table have it, or if it leads to two records.
MATCHES = """
    SELECT ours.id, theirs.key
    FROM (SELECT value, min(id) AS id FROM ours GROUP BY value HAVING count(*) = 1) ours
    JOIN (SELECT value, min(key) AS key FROM theirs GROUP BY value HAVING min(key) = max(key)) theirs USING (value)
"""


def natural_keys(pairs: Pairs, columns: Sequence[str], parents: Sequence[Pairs | None]) -> Iterator[NaturalKeys]:
    """Of a table's rows, but those with a null.  `parents` has the pairs of each column that holds a local id."""
    db, id = pairs.db, pairs.db.quote(pairs.column)
    select = f"SELECT {id}, {', '.join(map(db.quote, columns))} FROM {db.table(pairs.flow.resource)}"
    where = f"{id} IS NOT NULL"
    while found := db.query(f"{select} WHERE {where} ORDER BY {id} LIMIT {ROWS_AT_ONCE}"):
        where = f"{id} > {int(found[-1][0])}"
        rows = [list(row) for row in found if all(value is not None and value != "" for value in row)]
        for place, parent in enumerate(parents, 1):
            if parent is not None:
                rows = [row for row in rows if as_id(row[place]) is not None]
                keys = parent.keys({int(row[place]) for row in rows})
                for row in rows:
                    row[place] = keys.at(int(row[place]))
        yield [(int(row[0]), xxh3_128_digest(ascii(list(map(_text, row[1:]))).encode())) for row in rows]


def _text(value: Any) -> str:
    """The same for equal values, whichever types the databases have for them."""
    if isinstance(value, int | float | Decimal):
        return format(Decimal(str(value + 0)).normalize(), "f") if type(value) is not int else str(value)
    if isinstance(value, bytes | memoryview):
        return bytes(value).hex()
    return str(value).removesuffix("+00:00") if isinstance(value, date | time) else str(value)


class Comparison:
    """It keeps the digests in a temporary file, so a table of any size fits."""

    def __init__(self) -> None:
        self._db = sqlite3.connect("")
        self._db.executescript("CREATE TABLE ours (id, value); CREATE TABLE theirs (key, value)")

    def add_theirs(self, pages: Iterable[NaturalKeys], pairs: Pairs) -> None:
        for page in pages:
            keys = pairs.keys([id for id, _ in page])
            self._db.executemany("INSERT INTO theirs VALUES (?, ?)", [(keys.at(id), value) for id, value in page])

    def add_ours(self, pages: Iterable[NaturalKeys]) -> None:
        """Call it last."""
        for page in pages:
            self._db.executemany("INSERT INTO ours VALUES (?, ?)", page)
        # A record whose rows have different values in two databases must not get two rows here.
        self._db.execute(f"CREATE TABLE pairs AS SELECT id, key FROM ({MATCHES}) GROUP BY key HAVING count(*) = 1")

    def count(self) -> int:
        return int(self._db.execute("SELECT count(*) FROM pairs").fetchone()[0])

    def pairs(self) -> Iterator[list[Pair]]:
        cursor = self._db.execute("SELECT id, key FROM pairs")
        while rows := cursor.fetchmany(ROWS_AT_ONCE):
            yield [Pair(id, 0, key) for id, key in rows]

    def close(self) -> None:
        self._db.close()
