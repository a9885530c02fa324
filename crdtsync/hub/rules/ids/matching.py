"""Finds out which rows of two tables are the same row.  It works on digests in a temporary file, so any size fits.

Each rule takes the rows that the rules before it have left:

1. Rows with the same `match` fields.
2. Rows with the same id that are equal but for their counters, or were created in the same fraction of a second.
3. Equal rows with different ids, if no other row has their values.
4. Seed rows: they are equal but for their time stamps, in tables that are no copies of each other.
5. Rows with the same value in a unique key.
6. Rows with the same id that differ.  If rows with higher ids are the same, the table was copied after this row was
   made, so it was edited since.  Above the last such row, each database has numbered its own.
7. The other equal rows, one to one.

A pair for which the evidence does not decide is *doubtful*, and is left to a person.
"""

from __future__ import annotations

import itertools
import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from xxhash import xxh3_128_digest

from crdtsync.hub.mapping.pages import chunks
from crdtsync.hub.rules.ids.digests import CELL, MATCH, NULL, Digest, Digests, NaturalKey, cell
from crdtsync.hub.rules.ids.pairs import ID_MAX, ROWS_AT_ONCE, Pair

SAMPLE_ROWS = 1000
EXAMPLES = 5
NO_ID = -ID_MAX  # below every id
UNNUMBERED = 2**62  # the records without a row count from here, so that no existing row has their ids
# A row's *support* grows with each later row that is the same in both tables, and falls with each that is not.
SUPPORT_IF_ALIKE, SUPPORT_IF_UNLIKE, SUPPORT_OF_A_MOMENT = 2, 4, 1000

# Without its type, SQLite would not use the index of an id for a join.
SIDE = """
    CREATE TABLE {0} (id INTEGER PRIMARY KEY, key, whole, content, cells, numbers, moment, is_stamped, steady);
    CREATE TABLE {0}_keys (number, value, id INTEGER, is_serial);
"""
SCHEMA = f"""
    PRAGMA journal_mode = OFF;
    {SIDE.format("ours")} {SIDE.format("theirs")}
    CREATE TABLE pairs (id INTEGER PRIMARY KEY, their_id INTEGER UNIQUE, is_doubtful);
    CREATE TABLE found (id, their_id, is_doubtful);
    CREATE VIEW our_rest AS SELECT * FROM ours WHERE id NOT IN (SELECT id FROM pairs);
    CREATE VIEW their_rest AS SELECT * FROM theirs WHERE id NOT IN (SELECT their_id FROM pairs);
    CREATE VIEW sure AS SELECT id, their_id FROM pairs WHERE NOT is_doubtful;
"""
# The rows that are left, and are the only ones of them with their value in a column.
ONLY_ONES = """
    SELECT o.id, t.id AS their_id
    FROM (SELECT {0}, min(id) AS id FROM our_rest GROUP BY {0} HAVING count(*) = 1) o
    JOIN (SELECT {0}, min(id) AS id FROM their_rest GROUP BY {0} HAVING count(*) = 1) t USING ({0})
"""
IN_TURN = """
    SELECT o.id, t.id, 0
    FROM (SELECT id, {0}, row_number() OVER (PARTITION BY {0} ORDER BY id) AS turn FROM our_rest) o
    JOIN (SELECT id, {0}, row_number() OVER (PARTITION BY {0} ORDER BY id) AS turn FROM their_rest) t
    USING ({0}, turn)
"""
# A value pairs nothing if two rows of one table have it.
KEYED = """
    CREATE TABLE keyed AS SELECT number, o.id, t.id AS their_id, o.is_serial
    FROM (SELECT number, value, id, is_serial FROM ours_keys GROUP BY number, value HAVING count(*) = 1) o
    JOIN (SELECT number, value, id FROM theirs_keys GROUP BY number, value HAVING count(*) = 1) t USING (number, value);
    CREATE INDEX keyed_ours ON keyed (id);
    CREATE INDEX keyed_theirs ON keyed (their_id);
    CREATE INDEX IF NOT EXISTS ours_whole ON ours (whole);
    CREATE INDEX theirs_whole ON theirs (whole);
"""
LOOK_UPS = """
    CREATE INDEX IF NOT EXISTS ours_whole ON ours (whole);
    CREATE INDEX IF NOT EXISTS theirs_key ON theirs (key);
    CREATE INDEX IF NOT EXISTS ours_values ON ours_keys (number, value);
    CREATE INDEX IF NOT EXISTS theirs_values ON theirs_keys (number, value);
    CREATE INDEX IF NOT EXISTS theirs_ids ON theirs_keys (id);
"""
KEYED_REST = """
    WITH rest AS NOT MATERIALIZED (
        SELECT * FROM keyed WHERE id NOT IN (SELECT id FROM pairs) AND their_id NOT IN (SELECT their_id FROM pairs)
    )
    SELECT k.number, k.id, k.their_id, k.is_serial, o.cells, t.cells, (SELECT cells FROM their_rest WHERE id = k.id),
        EXISTS (SELECT 1 FROM rest WHERE id = k.id AND their_id != k.their_id)
        OR EXISTS (SELECT 1 FROM rest WHERE their_id = k.their_id AND id != k.id)
    FROM rest k JOIN ours o ON o.id = k.id JOIN theirs t ON t.id = k.their_id ORDER BY k.is_serial, k.number
"""
SAME_IDS = """
    SELECT o.id, o.cells, t.cells, o.numbers, t.numbers, coalesce(o.moment = t.moment, 0),
        CASE WHEN p.is_doubtful OR q.is_doubtful THEN 'doubtful' WHEN p.their_id = o.id THEN 'together'
            WHEN p.id IS NOT NULL OR q.id IS NOT NULL THEN 'apart'
            WHEN o.whole IN (SELECT whole FROM their_rest) OR t.whole IN (SELECT whole FROM our_rest) THEN 'twinned'
            ELSE 'single' END
    FROM ours o JOIN theirs t USING (id) LEFT JOIN pairs p ON p.id = o.id LEFT JOIN pairs q ON q.their_id = o.id
"""

Verdict = tuple[int, int, bool]  # our id, theirs, and whether the pair is doubtful


@dataclass
class Tally:
    """What a comparison of two tables has found."""

    equal: int = 0
    differing: int = 0  # the same row, with other values
    counted: int = 0  # the same row, in which only counters differ
    only_ours: int = 0
    only_theirs: int = 0
    older: int = 0  # of those two, the rows from before the copy, which the other side has probably deleted
    renumbered: int = 0  # the same row, with another id
    collisions: int = 0  # one id for different rows
    last_common_id: int | None = None
    doubtful: int = 0
    doubtful_ids: tuple[int, int] = (0, 0)  # our lowest and highest
    examples: list[tuple[int, int]] = field(default_factory=list)  # of doubtful pairs: our id and theirs

    @property
    def ids_agree(self) -> bool:
        return not (self.renumbered or self.collisions or self.doubtful)

    def describe(self, ours: str, theirs: str) -> str:
        counts = {
            "equal in both": self.equal,
            f"the same with other values, where those of {theirs} win": self.differing,
            "the same but for their counters": self.counted,
            f"only in {theirs}": self.only_theirs,
            f"only in {ours}": self.only_ours,
            "in doubt": self.doubtful,
        }
        found = "; ".join(f"{count:,} {words}" for words, count in counts.items() if count)
        return f"Existing rows, compared with {theirs}: {found or 'none'}."


class Likeness(NamedTuple):
    """Counts the fields in which two rows agree and differ.  Two nulls count for nothing."""

    telling: int  # equal, in a column in which most rows differ
    common: int  # equal, in another column
    differing: int

    @property
    def is_alike(self) -> bool:
        return 2 * self.telling + self.common >= self.differing

    @property
    def equal(self) -> int:
        return self.telling + self.common


class SameId(NamedTuple):
    """Two rows with one id."""

    id: int
    ours: bytes
    theirs: bytes
    our_numbers: bytes
    their_numbers: bytes
    has_same_moment: bool
    state: str  # see `SAME_IDS`.  Twinned rows are not paired yet, but one of them has an equal


class Matching:
    """Add the rows of both sides, and call `run` once."""

    def __init__(self, digests: Digests) -> None:
        self._digests, self._db = digests, sqlite3.connect("")
        self._db.executescript(SCHEMA)
        self._telling: set[int] = set()  # the places of the fields in which most rows differ
        self._is_copy = False  # some rows are equal with their time stamps, so they were not inserted twice
        self._unnumbered = itertools.count(UNNUMBERED)

    def close(self) -> None:
        self._db.close()

    def add(self, side: str, rows: Sequence[tuple[int, str, Digest]]) -> int:
        """`side` is `ours` or `theirs`.  A row has its id, the hub's key, and its digest.  Returns their number."""
        size, values = len(self._digests.content) * CELL, []
        for id, key, (cells, numbers, moment, _) in rows:
            whole, content = xxh3_128_digest(cells), xxh3_128_digest(cells[:size])
            steady = self._digests.without_counters(cells)
            values.append((id, key, whole, content, cells, numbers, moment, any(cells[size:]), steady))
        self._db.executemany(f"INSERT OR IGNORE INTO {side} VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)", values)
        keys = [(key.number, key.value, id, key.is_serial) for id, _, each in rows for key in each.natural_keys]
        self._db.executemany(f"INSERT INTO {side}_keys VALUES (?, ?, ?, ?)", keys)
        return len(rows)

    def pair_shared_keys(self) -> None:
        """In place of `run`, where an id names the same row in both.  A unique value shows a row under two ids."""
        self._db.executescript(KEYED)
        self._pair("SELECT id, id, 0 FROM ours JOIN theirs USING (id)")
        self._pair("SELECT id, their_id, 0 FROM keyed")

    def pair_equal_contents(self) -> None:
        """In place of `run`: only the rows that are equal but for their time stamps, one to one."""
        self._pair(IN_TURN.format("content"))

    def run(self, *, only_match: bool = False) -> None:
        self._db.executescript(KEYED)
        self._pair(f"SELECT id, their_id, 0 FROM keyed WHERE number = {MATCH}")
        if only_match:
            return
        self._telling = self._telling_fields()
        if not self._digests.is_complete:
            self._take(self._by_unique_keys(may_defer=False))
            return
        is_edited = "o.moment = t.moment AND o.whole NOT IN (SELECT whole FROM theirs)"
        is_equal = "o.whole = t.whole OR o.steady = t.steady"
        self._pair(f"SELECT id, id, 0 FROM ours o JOIN theirs t USING (id) WHERE {is_equal} OR ({is_edited})")
        if not self._one("SELECT EXISTS (SELECT 1 FROM our_rest) AND EXISTS (SELECT 1 FROM their_rest)"):
            return
        last = self._last_common_id()  # an edited old row can equal a new one by chance
        self._pair(f"SELECT *, 0 FROM ({ONLY_ONES.format('whole')}) WHERE (id < {last}) = (their_id < {last})")
        both = "sure p JOIN ours o USING (id) JOIN theirs t ON t.id = p.their_id"
        self._is_copy = self._one(f"SELECT EXISTS (SELECT 1 FROM {both} WHERE o.is_stamped AND o.whole = t.whole)")
        if not self._is_copy:
            self._pair_seeds()
        self._take(self._by_unique_keys(may_defer=True))
        is_shuffled = self._is_shuffled()
        self._take(self._old_rows(is_shuffled=is_shuffled))
        self._take(self._by_unique_keys(may_defer=False))
        self._take(self._first_new_rows(is_shuffled=is_shuffled))
        self._pair(IN_TURN.format("whole"))
        if self._is_copy:
            self._doubt_later_seeds()

    def _one(self, query: str, *values: object) -> Any:
        return self._db.execute(query, values).fetchone()[0]

    def _pair(self, query: str) -> None:
        self._db.execute(f"INSERT INTO found {query}")
        self._take(())

    def _take(self, verdicts: Iterable[Verdict]) -> None:
        """The pairs change only at the end, since the rule reads them."""
        for some in chunks(verdicts, ROWS_AT_ONCE):
            self._db.executemany("INSERT INTO found VALUES (?, ?, ?)", some)
        self._db.execute("INSERT OR IGNORE INTO pairs SELECT * FROM found ORDER BY rowid")
        self._db.execute("DELETE FROM found")

    # -- the rows that their table has had; see `known_rows.py`

    def has_unequal_rows(self) -> bool:
        """Return whether some of our rows would be left if only equal rows were paired, one to one."""
        both = "SELECT whole, 1 AS surplus FROM ours UNION ALL SELECT whole, -1 FROM theirs"
        return bool(self._one(f"SELECT EXISTS (SELECT 1 FROM ({both}) GROUP BY whole HAVING sum(surplus) > 0)"))

    def keys_of_equal_rows(self, keys: Iterable[str]) -> set[str]:
        """Return those of their keys whose rows equal one of ours."""
        self._db.executescript(LOOK_UPS)
        query = "SELECT key FROM theirs t WHERE key IN ({}) AND EXISTS (SELECT 1 FROM ours WHERE whole = t.whole)"
        pages = (self._db.execute(query.format(",".join("?" * len(some))), some) for some in chunks(keys))
        return {key for page in pages for (key,) in page}

    def add_known(self, id: int | None, key: str, digest: Digest) -> None:
        """Add a row of theirs as the hub knows it, for a key that is not among `keys_of_equal_rows`.

        It replaces the present row with its key if it fits our rows better.  Others keep their ids and unique values.
        """
        if (present := self._one("SELECT min(id) FROM theirs WHERE key = ?", key)) is not None:
            if not self._fits_better(digest, id := present):
                return
            self._db.execute("DELETE FROM theirs WHERE id = ?", (id,))
            self._db.execute("DELETE FROM theirs_keys WHERE id = ?", (id,))
        while id is None or self._one("SELECT count(*) FROM theirs WHERE id = ?", id):
            id = next(self._unnumbered)
        free = [each for each in digest.natural_keys if not self._has_value("theirs", each)]
        self.add("theirs", [(id, key, digest._replace(natural_keys=free))])

    def _fits_better(self, known: Digest, their_id: int) -> bool:
        if self._one("SELECT EXISTS (SELECT 1 FROM ours WHERE whole = ?)", xxh3_128_digest(known.cells)):
            return True
        shared = "SELECT EXISTS (SELECT 1 FROM theirs_keys t JOIN ours_keys USING (number, value) WHERE t.id = ?)"
        return any(self._has_value("ours", each) for each in known.natural_keys) and not self._one(shared, their_id)

    def _has_value(self, side: str, key: NaturalKey) -> bool:
        query = f"SELECT EXISTS (SELECT 1 FROM {side}_keys WHERE number = ? AND value = ?)"
        return bool(self._one(query, key.number, key.value))

    # -- evidence

    def _last_common_id(self) -> int:
        return int(self._one(f"SELECT coalesce(max(id), {NO_ID}) FROM sure WHERE id = their_id"))

    def _is_shuffled(self) -> bool:
        """Whether the tables were filled in different orders, so that an id says nothing."""
        moved = f"SELECT count(*) FROM sure WHERE id != their_id AND max(id, their_id) < {self._last_common_id()}"
        return bool(10 * self._one(moved) > self._one("SELECT count(*) FROM sure WHERE id = their_id"))

    def _telling_fields(self) -> set[int]:
        rows = [cells for (cells,) in self._db.execute(f"SELECT cells FROM theirs LIMIT {SAMPLE_ROWS}")]
        values = {place: {cell(cells, place) for cells in rows} - {NULL} for place in self._digests.content}
        varied = (place for place, found in values.items() if len(found) > max(1, len(rows) / 2))
        return {place for place in varied if "boolean" not in self._digests.fields[place].kinds}

    def _own_fields(self, places: Iterable[int]) -> list[int]:
        """Those that are no references."""
        return [place for place in places if not self._digests.fields[place].parent]

    def _likeness(self, ours: bytes, theirs: bytes, places: Iterable[int] | None = None) -> Likeness:
        places = list(self._digests.content if places is None else places)
        differing = [place for place in places if cell(ours, place) != cell(theirs, place)]
        equal = {place for place in places if place not in differing and cell(ours, place) != NULL}
        return Likeness(len(equal & self._telling), len(equal - self._telling), len(differing))

    def _were_made_apart(self, ours: bytes, theirs: bytes) -> bool:
        """Whether their marks of creation differ."""
        marks = [{cell(ours, place), cell(theirs, place)} for place in self._digests.births]
        return any(len(both) == 2 and NULL not in both for both in marks)

    def _have_other_parents(self, rows: SameId) -> bool:
        """Whether a reference has one number in both, which names different rows."""
        return any(
            cell(rows.our_numbers, place) == cell(rows.their_numbers, place)
            and cell(rows.ours, place) != cell(rows.theirs, place)
            for place in self._digests.content
        )

    # -- rules

    def _pair_seeds(self) -> None:
        """Migrations insert their rows before the application does, or are most of one table."""
        if len(self._digests.content) == len(self._digests.fields):
            return
        self._db.execute(f"CREATE TABLE seeds AS {ONLY_ONES.format('content')}")
        smaller = min(self._one("SELECT count(*) FROM ours"), self._one("SELECT count(*) FROM theirs"))
        found = self._one("SELECT count(*) FROM seeds") + self._one("SELECT count(*) FROM pairs")
        first = f"SELECT coalesce(min(id), {ID_MAX}) FROM {{}} WHERE id NOT IN (SELECT {{}} FROM seeds)"
        ours, theirs = self._one(first.format("our_rest", "id")), self._one(first.format("their_rest", "their_id"))
        leading = f"(id < {ours} OR their_id < {theirs})"
        has_text = any("text" in self._digests.fields[place].kinds for place in self._digests.content)
        is_sure = "1" if 2 * found > smaller else leading if has_text else "0"
        is_possible = "1" if self._own_fields(self._telling) else f"{is_sure} OR {leading}"
        # A unique key has its own rule, which knows that each database can have counted up to the same order number.
        has_no_key = "id NOT IN (SELECT id FROM keyed)"
        self._pair(f"SELECT *, NOT {is_sure} FROM seeds WHERE ({is_possible}) AND ({is_sure} OR {has_no_key})")

    def _doubt_later_seeds(self) -> None:
        """After the copy, both sides may have run a migration.  Or each has taken an order that looks the same."""
        if any("text" in self._digests.fields[place].kinds for place in self._own_fields(self._telling)):
            rest = min(self._one("SELECT count(*) FROM our_rest"), self._one("SELECT count(*) FROM their_rest"))
            if self._one(f"SELECT count(*) FROM ({ONLY_ONES.format('content')})") == rest:
                self._pair(f"SELECT *, 1 FROM ({ONLY_ONES.format('content')})")

    def _by_unique_keys(self, *, may_defer: bool) -> Iterator[Verdict]:
        """`may_defer` leaves out an old row that is more like the one with its id, as after a change of positions."""
        last = self._last_common_id()
        for number, id, their_id, is_serial, ours, theirs, with_id, is_ambiguous in self._db.execute(KEYED_REST):
            if may_defer and with_id is not None and id != their_id and id < last:
                places = [place for place in self._digests.content if place not in self._digests.keys[number]]
                if self._likeness(ours, with_id, places).equal > self._likeness(ours, theirs, places).equal:
                    continue
            is_old = id == their_id and id < last
            is_new = last > NO_ID and min(id, their_id) > last
            is_chance = is_serial and not is_old and self._may_be_chance(number, ours, theirs, is_new=is_new)
            yield id, their_id, bool(is_ambiguous or is_chance)

    def _may_be_chance(self, number: int, ours: bytes, theirs: bytes, *, is_new: bool) -> bool:
        """Whether two rows with one serial number can be different ones.  `is_new`: they are younger than a copy."""
        places = [place for place in self._digests.content if place not in self._digests.keys[number]]
        differing = self._likeness(ours, theirs, places).differing
        if is_new and (differing or (self._is_copy and self._were_made_apart(ours, theirs))):
            return True
        return differing > self._likeness(ours, theirs, self._own_fields(places)).telling

    def _old_rows(self, *, is_shuffled: bool) -> Iterator[Verdict]:
        """Those below the last id that both tables have for the same row."""
        support, weight = 0, 2 if self._own_fields(self._telling) else 1
        query = f"{SAME_IDS} WHERE o.id <= {self._last_common_id()} ORDER BY o.id DESC"
        for rows in map(SameId._make, self._db.execute(query)):
            if rows.state == "together":
                support += SUPPORT_OF_A_MOMENT if rows.has_same_moment else weight
            elif rows.state == "apart":
                support = max(support - 1, 0)
            elif rows.state != "doubtful":
                is_alike = self._likeness(rows.ours, rows.theirs).is_alike
                is_made_apart = self._were_made_apart(rows.ours, rows.theirs)
                is_contradicted = is_shuffled or is_made_apart or self._have_other_parents(rows)
                needed = SUPPORT_IF_ALIKE if is_alike else SUPPORT_IF_UNLIKE
                if support >= needed and not is_contradicted and (is_alike or rows.state == "single" or weight == 1):
                    yield rows.id, rows.id, False
                elif rows.state == "single" and (is_alike or not is_contradicted):
                    yield rows.id, rows.id, True
                support = support if is_alike else max(support - 1, 0)

    def _first_new_rows(self, *, is_shuffled: bool) -> Iterator[Verdict]:
        """The last rows before a copy may have been edited.  After two that are clearly different, all are new."""
        last = self._last_common_id()
        unique = self._own_fields({places[0] for places in self._digests.keys.values() if len(places) == 1})
        is_copied = last > NO_ID and not is_shuffled
        for rows in map(SameId._make, self._db.execute(f"{SAME_IDS} WHERE o.id > {last} ORDER BY o.id")):
            if rows.state == "doubtful":
                continue
            likeness = self._likeness(rows.ours, rows.theirs)
            # A unique value, such as an e-mail address, is seldom edited, so a difference in it counts twice.
            likeness = likeness._replace(
                differing=likeness.differing + self._likeness(rows.ours, rows.theirs, unique).differing
            )
            has_same_mark = any(
                cell(rows.ours, place) == cell(rows.theirs, place) != NULL for place in self._digests.births
            )
            is_alike = has_same_mark or (likeness.is_alike if is_copied else likeness.equal > likeness.differing)
            if rows.state != "single" or not is_alike or self._were_made_apart(rows.ours, rows.theirs):
                return
            if self._have_other_parents(rows):
                return
            yield rows.id, rows.id, True

    # -- the result

    def decide(self, low: int, high: int, *, are_same: bool) -> None:
        """A person's answer about the doubtful pairs within these ids of ours."""
        change = "UPDATE pairs SET is_doubtful = 0" if are_same else "DELETE FROM pairs"
        self._db.execute(f"{change} WHERE is_doubtful AND id BETWEEN ? AND ?", (low, high))

    def pairs(self) -> Iterator[list[Pair]]:
        """Pages of those that are not doubtful."""
        cursor = self._db.execute("SELECT p.id, t.key FROM sure p JOIN theirs t ON t.id = p.their_id")
        while rows := cursor.fetchmany(ROWS_AT_ONCE):
            yield [Pair(id, 0, key) for id, key in rows]

    def their_keys(self, prefix: str) -> Iterator[str]:
        """Those that begin with a prefix."""
        query = "SELECT key FROM theirs WHERE substr(key, 1, ?) = ?"
        return (key for (key,) in self._db.execute(query, (len(prefix), prefix)))

    def tally(self) -> Tally:
        def count(rows: str) -> int:
            return int(self._one(f"SELECT count(*) FROM {rows}"))

        last, doubts = self._last_common_id(), "pairs WHERE is_doubtful"
        both = "sure p JOIN ours o USING (id) JOIN theirs t ON t.id = p.their_id"
        equal = count(f"{both} WHERE o.whole = t.whole")
        counted = count(f"{both} WHERE o.steady = t.steady AND o.whole != t.whole")
        renumbered = count("sure WHERE id != their_id")
        return Tally(
            equal=equal,
            differing=count("sure") - equal - counted,
            counted=counted,
            only_ours=count("our_rest"),
            only_theirs=count("their_rest"),
            older=0 if renumbered else count(f"our_rest WHERE id < {last}") + count(f"their_rest WHERE id < {last}"),
            renumbered=renumbered,
            collisions=count("ours JOIN theirs USING (id) WHERE id NOT IN (SELECT id FROM pairs WHERE id = their_id)"),
            last_common_id=last if last > NO_ID else None,
            doubtful=count(doubts),
            doubtful_ids=self._db.execute(
                f"SELECT coalesce(min(id), 0), coalesce(max(id), 0) FROM {doubts}"
            ).fetchone(),
            examples=self._db.execute(f"SELECT id, their_id FROM {doubts} ORDER BY id LIMIT {EXAMPLES}").fetchall(),
        )
