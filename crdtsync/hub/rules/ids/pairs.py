"""The table `crdtsync_<system>_ids`, in which a database has the hub's keys of its rows.

A pair holds from the version `since` on, which is 0 unless the record was renamed.  So an event that is read late gets
the key that its row had then.  A pair outlasts its row: late events need it, and a record that returns gets its id
back.

Rows with a negative `since` are marks, which are in this table so that its loss shows, or hold the pairs of many
neighbouring ids; see `blocks.py`.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.numbering import LISTED_MAX, Numbering, Span, pair_table_name
from crdtsync.hub.mapping.pages import chunks
from crdtsync.hub.rules.ids import blocks
from crdtsync.hub.rules.ids.blocks import Block, Row
from crdtsync.hub.rules.ids.keys import Spelling, as_value
from crdtsync.hub.spec import Flow

ROWS_AT_ONCE = 1000
VALUES_AT_ONCE = 10_000  # in one look-up
KEY_CHARACTERS_AT_ONCE = 100_000
SPANS_AT_ONCE = 100
DENSE_MIN = 12  # ids of one block, from which on all of the block is read
HARMLESS = re.compile(r"[A-Za-z0-9_.+-]*")  # characters that no database escapes
ID_MAX = 2**63 - 1
LOCK = -1  # the mark that every writer locks, under an empty resource
SET_UP = -2  # a table's existing rows are paired.  It has the key of the id 1, as a sample of the spelling
KEPT = -3  # the range of the ids that a table's first copy keeps
DRAWN = -4  # the range of the ids that only the hub has drawn; see `original_ids`
# Releases 0.4 to 0.7 have appended this to the sample of a table with blocks.
HAS_BLOCKS = " (but the cause is that a later version of crdtsync has written this table: just upgrade this hub)"


class Pair(NamedTuple):
    id: int
    since: int
    key: str


def lost(system: str, resource: str) -> Unavailable:
    return Unavailable(
        f"The table {pair_table_name(system)} has lost the ids of {resource}, so the hub cannot tell which row is "
        f"which record. Restore it from a backup, or empty {resource} to have it filled again. Or give the system "
        "another name, and its rows are paired again."
    )


def _text(value: str | bytes) -> str:
    return value if isinstance(value, str) else bytes(value).decode()


def parsed(rows: Iterable[Any]) -> list[Row]:
    return [(int(id), int(since), _text(key)) for id, since, key in rows]


class PairTable:
    def __init__(self, db: Numbering, system: str) -> None:
        self.db, self.name = db, pair_table_name(system)
        self.sql = db.quote(self.name)
        self._marks: dict[str, dict[int, str]] = {}  # by resource and kind, within `remembering`

    def exists(self) -> bool:
        return bool(self._marks) or self.db.has_table(self.name)

    @contextmanager
    def remembering(self, resources: Collection[str]) -> Iterator[None]:
        """Read the marks of some tables in one request, for a block that changes none of them."""
        marks: dict[str, dict[int, str]] = {resource: {} for resource in resources} if self.exists() else {}
        for some in chunks(marks, LISTED_MAX):
            where = f"resource IN ({', '.join(self.texts(some))}) AND id = 0 AND since BETWEEN {DRAWN} AND {LOCK}"
            for resource, kind, text in self.db.query(f"SELECT resource, since, hub_key FROM {self.sql} WHERE {where}"):
                marks[_text(resource)][int(kind)] = _text(text)
        self._marks = marks
        try:
            yield
        finally:
            self._marks = {}

    def create(self) -> None:
        """Unless it exists.  Call it outside a transaction."""
        db = self.db
        columns = f"resource {db.text_type}, id bigint, since decimal(40), hub_key {db.text_type} NOT NULL"
        keys = "PRIMARY KEY (resource, id, since), UNIQUE (resource, hub_key, id, since)"
        statement = f"CREATE TABLE IF NOT EXISTS {self.sql} ({columns}, {keys}){db.table_options}"
        try:
            if not self.exists():
                db.create_own_table(statement, self.sql)
        except Unavailable as error:
            raise Unavailable(f"{error} Local ids need a table. Let the hub create it, or run: {statement}") from None
        if self.mark("", LOCK) is None:
            self.set_mark("", LOCK, "")

    def lock(self) -> None:
        """Wait for every other transaction that adds pairs, as of a hub that has just lost its role."""
        self.db.query(self.lock_sql)

    @property
    def lock_sql(self) -> str:
        return f"SELECT id FROM {self.sql} WHERE resource = '' AND id = 0{self.db.for_update}"

    def mark(self, resource: str, kind: int) -> str | None:
        if resource in self._marks:
            return self._marks[resource].get(kind)
        return next((text for _, since, text in self.select(resource, "id", ["0"]) if since == kind), None)

    def resources(self) -> set[str]:
        """The tables whose ids it has."""
        query = f"SELECT resource FROM {self.sql} WHERE id = 0 AND since = {SET_UP}"
        return {_text(resource) for (resource,) in self.db.query(query)} if self.exists() else set()

    def set_mark(self, resource: str, kind: int, text: str) -> None:
        self.insert(resource, [(0, kind, text)])

    def set_marks(self, kind: int, texts: Mapping[str, str]) -> None:
        """Set a mark of each of some tables.  `texts` are by resource."""
        tuples = [f"({self.db.text(name)}, 0, {kind}, {self.db.text(text)})" for name, text in texts.items()]
        self.run(self._insertions(tuples))

    def replace_mark(self, resource: str, kind: int, text: str) -> None:
        """Call it within a transaction."""
        self.delete(resource, [(0, kind, "")])
        self.set_mark(resource, kind, text)

    def select(self, resource: str, column: str, values: Sequence[str]) -> list[Row]:
        return parsed(self.db.look_up([self.select_sql(resource, column, values)])[0])

    def select_sql(self, resource: str, column: str, values: Sequence[str], spans: Sequence[Span] = ()) -> str:
        """See `Numbering.look_up_sql`."""
        select = f"SELECT id, since, hub_key FROM {self.sql} WHERE resource = {self.db.text(resource)} AND"
        return self.db.look_up_sql(select, column, values, spans)

    def texts(self, keys: Collection[str]) -> list[str]:
        """As constants."""
        return [f"'{key}'" for key in keys] if HARMLESS.fullmatch("".join(keys)) else list(map(self.db.text, keys))

    def run(self, statements: Iterable[str]) -> None:
        self.db.run(statements)

    def insert(self, resource: str, rows: Iterable[Row]) -> None:
        self.run(self.insert_sql(resource, rows))

    def insert_sql(self, resource: str, rows: Iterable[Row]) -> Iterator[str]:
        name, text = self.db.text(resource), self.db.text
        return self._insertions(f"({name}, {id}, {since}, {text(key)})" for id, since, key in rows)

    def _insertions(self, tuples: Iterable[str]) -> Iterator[str]:
        for some in chunks(tuples, ROWS_AT_ONCE):
            yield f"INSERT INTO {self.sql} (resource, id, since, hub_key) VALUES {', '.join(some)}"

    def delete(self, resource: str, rows: Iterable[Row]) -> None:
        by_since = defaultdict(list)
        for id, since, _ in rows:
            by_since[since].append(id)
        for since, ids in by_since.items():
            for some in chunks(ids, LISTED_MAX):
                where = f"resource = {self.db.text(resource)} AND since = {since} AND id IN ({_listed(some)})"
                self.db.query(f"DELETE FROM {self.sql} WHERE {where}")


class Keys:
    """The keys that some ids have had."""

    def __init__(self, spelling: Spelling, ids: Iterable[int] = ()) -> None:
        self.spelling = spelling
        self.ids = set(ids)  # all that were looked up
        self.paired: dict[int, int | str] = {}  # by id, the present key of each that has a pair, as a field's value
        self.later: dict[int, list[Pair]] = {}  # all pairs of each id that has one from a version on, the latest first

    def add(self, pairs: Iterable[Row]) -> None:
        """They must not be older than those that it has."""
        for id, since, key in sorted(pairs):
            if since:
                first = [Pair(id, 0, str(self.paired[id]))] if id in self.paired else []
                self.later[id] = [Pair(id, since, key), *self.later.get(id, first)]
            self.paired[id] = as_value(key)

    def add_block(self, block: Block, among: Sequence[int]) -> None:
        """`among` are the ids of its block that were looked up, sorted."""
        ids = block.ids(among)
        values = map(block.key, ids) if block.prefix else map(block.distance.__add__, ids)
        self.paired.update(zip(ids, values, strict=True))

    def at(self, id: int, version: float | None = None) -> str:
        """The present key, or the one at a version."""
        if version is not None and id in self.later:
            return next((pair.key for pair in self.later[id] if pair.since <= version), self.spelling.key(id))
        return str(self.paired[id]) if id in self.paired else self.spelling.key(id)

    def values(self, ids: set[int], *, only_differing: bool) -> dict[int, int | str]:
        """By id, the present keys as the values of a field."""
        paired, spelling = self.paired, self.spelling
        values = {id: key for id in paired.keys() & ids if (key := paired[id]) != id or not only_differing}
        if not spelling.is_plain:
            return values | {id: spelling.key(id) for id in ids.difference(paired)}
        return values if only_differing else {id: id for id in ids} | values

    def since(self, id: int) -> int:
        """Return the version from which an id's present key holds."""
        return self.later[id][0].since if id in self.later else 0


class Pairs:
    """Those of one table.  `table` is None for a database that is only read and has no pair table."""

    def __init__(self, db: Numbering, table: PairTable | None, flow: Flow, column: str, spelling: Spelling) -> None:
        self.db, self.table, self.flow, self.column, self.spelling = db, table, flow, column, spelling
        self._rows, self._id = db.table(flow.resource), db.quote(column)

    def keys(self, ids: Collection[int]) -> Keys:
        by_block = blocks.ids_by_block(ids)
        return self._keys_in(self._stored(by_block), ids, by_block)

    @staticmethod
    def keys_together(wanted: Mapping[Pairs, Collection[int]]) -> dict[Pairs, Keys]:
        """Do the work of `keys` for several tables of one database, in one request."""
        by_block = {pairs: blocks.ids_by_block(ids) for pairs, ids in wanted.items() if pairs.table is not None}
        queries = {pairs: pairs._stored_sql(some) for pairs, some in by_block.items()}
        asked = [query for some in queries.values() for query in some]
        answers = iter(next(iter(queries)).db.look_up(asked) if asked else ())
        found = {pairs: pairs.keys(ids) for pairs, ids in wanted.items() if pairs.table is None}
        for pairs, some in queries.items():
            stored = pairs._without_marks([parsed(next(answers)) for _ in some])
            found[pairs] = pairs._keys_in(stored, wanted[pairs], by_block[pairs])
        return found

    def _keys_in(self, stored: set[Row], ids: Collection[int], by_block: Mapping[int, list[int]]) -> Keys:
        keys, pairs = Keys(self.spelling, ids), []
        for row in stored:
            if row[1] <= blocks.SINCE_MAX:
                keys.add_block(Block.of(row), by_block.get(row[0], ()))
            elif row[0] in keys.ids:
                pairs.append(row)
        if reuses := self.db.reuses(self.flow, keys.ids) if ids else ():
            unstored = set(map(tuple, reuses)) - {(id, since) for id, since, _ in pairs}
            pairs += [(id, since, self.spelling.reused_key(id, since)) for id, since in unstored]
        keys.add(pairs)
        return keys

    def _stored(self, by_block: Mapping[int, list[int]]) -> set[Row]:
        """The rows that may pair some ids, and perhaps others."""
        queries = self._stored_sql(by_block)
        return self._without_marks(map(parsed, self.db.look_up(queries))) if queries else set()

    def _stored_sql(self, by_block: Mapping[int, list[int]]) -> list[str]:
        """Each query also looks for the table's mark."""
        if self.table is None:
            return []
        return [
            self.table.select_sql(self.flow.first_resource, "id", list(map(str, {0, *values})), spans)
            for values, spans in _look_ups(by_block)
        ]

    def _without_marks(self, answers: Iterable[Collection[Row]]) -> set[Row]:
        """Raises Unavailable if an answer lacks the table's mark."""
        found: set[Row] = set()
        for rows in answers:
            if SET_UP not in [since for id, since, _ in rows if id == 0]:
                raise lost(self.spelling.system, self.flow.resource)
            found.update([row for row in rows if not blocks.SINCE_MAX < row[1] < 0])
        return found

    def ids(self, keys: Collection[str]) -> tuple[dict[str, int], Keys]:
        """The ids of those keys that have one now, whether or not there is a row; and the keys of those ids."""
        claims = self._spelled(keys) + self._claims(keys)
        return _confirmed(claims, self.keys({id for _, id in claims}))

    @classmethod
    def ids_together(cls, wanted: Mapping[Pairs, Collection[str]]) -> dict[Pairs, tuple[dict[str, int], Keys]]:
        """Do the work of `ids` for several tables of one database, in two requests."""
        claims, searches, queries = {}, [], []
        for pairs, keys in wanted.items():
            claims[pairs] = pairs._spelled(keys)
            if (table := pairs.table) is not None:
                for search in _searches(keys):
                    searches.append((pairs, search))
                    queries.append(table.select_sql(pairs.flow.first_resource, "hub_key", table.texts(search.names)))
        answers = next(iter(wanted)).db.look_up(queries) if queries else []
        for (pairs, search), rows in zip(searches, answers, strict=True):
            claims[pairs] += search.claims_in(parsed(rows))
        known = cls.keys_together({pairs: {id for _, id in found} for pairs, found in claims.items()})
        return {pairs: _confirmed(found, known[pairs]) for pairs, found in claims.items()}

    def _spelled(self, keys: Collection[str]) -> list[tuple[str, int]]:
        """Return (key, id) of the keys that name an id of this table by their spelling."""
        return [(key, id) for key, id in self.spelling.ids_in(keys) if abs(id) <= ID_MAX]

    def _claims(self, keys: Collection[str]) -> list[tuple[str, int]]:
        """(key, id) of the stored pairs that have these keys."""
        searches = () if self.table is None else _searches(keys)
        return [claim for search in searches for claim in search.claims_in(self._named(search.names))]

    def _named(self, names: set[str]) -> Collection[Row]:
        """Return the rows that have these texts in `hub_key`, and perhaps others."""
        assert self.table is not None
        return self.table.select(self.flow.first_resource, "hub_key", self.table.texts(names))

    def lock(self) -> None:
        assert self.table is not None
        self.table.lock()

    def add(self, pairs: Collection[Pair]) -> None:
        assert self.table is not None
        first = {key: id for id, since, key in pairs if not since}
        self.add_first(first)
        self.table.insert(
            self.flow.first_resource, [pair for pair in pairs if pair.since or first[pair.key] != pair.id]
        )

    def add_first(self, ids: Mapping[str, int]) -> None:
        """Pairs that hold from the start, by key.  Call it within a transaction."""
        assert self.table is not None
        self.table.run(self._add_first_sql(ids))

    def _add_first_sql(self, ids: Mapping[str, int]) -> Iterator[str]:
        assert self.table is not None
        rows = blocks.packed(ids) if len(ids) >= blocks.PAIRS_MIN else [(id, 0, key) for key, id in ids.items()]
        yield from self.table.insert_sql(self.flow.first_resource, rows)

    def replace(self, pairs: Collection[Pair]) -> None:
        """Like `add`, where a row may have a pair from the same version on."""
        replaced = {(id, since) for id, since, _ in pairs}
        self._delete({id for id, _ in replaced}, lambda id, since: (id, since) in replaced)
        self.add(pairs)

    def remove(self, ids: Collection[int]) -> None:
        removed = set(ids)
        self._delete(removed, lambda id, _: id in removed)

    def _delete(self, ids: set[int], is_gone: Callable[[int, int], bool]) -> None:
        """Delete some pairs of these ids, by id and `since`.  Call it within a transaction."""
        assert self.table is not None
        deleted, kept = [], dict[int, str]()
        for row in sorted(self._stored(blocks.ids_by_block(ids))):
            if row[1] > blocks.SINCE_MAX:
                deleted += [row] if is_gone(row[0], row[1]) else []
                continue
            block = Block.of(row)
            if any(is_gone(id, 0) for id in block.ids()):
                deleted.append(row)
                kept |= {id: block.key(id) for id in block.ids() if not is_gone(id, 0)}
        self.table.delete(self.flow.first_resource, deleted)
        self.add([Pair(id, 0, key) for id, key in kept.items()])

    def highest_paired(self) -> int:
        assert self.table is not None
        where = f"resource = {self.db.text(self.flow.first_resource)}"
        rows = self.db.query(f"SELECT id FROM {self.table.sql} WHERE {where} ORDER BY id DESC LIMIT 1")
        return self._highest_paired_from(int(rows[0][0]) if rows else 0)

    def _highest_paired_from(self, highest: int) -> int:
        """`highest` is the highest `id` in the pair table, which may be the start of a block."""
        last = self._stored({highest - highest % blocks.SIZE: []})
        return max([highest, *(id for row in last if row[1] <= blocks.SINCE_MAX for id in Block.of(row).ids())])

    # -- the table's own rows

    @property
    def highest_row_sql(self) -> str:
        return f"SELECT max({self._id}) FROM {self._rows}"

    def highest_row(self) -> int | None:
        """None if the table is empty."""
        ((highest,),) = self.db.query(self.highest_row_sql)
        return None if highest is None else int(highest)

    def mark_and_emptiness(self, kind: int) -> tuple[str | None, bool]:
        """Return `PairTable.mark`, and whether the table has no rows, from one request."""
        assert self.table is not None
        marks_sql = self.table.select_sql(self.flow.first_resource, "id", ["0"])
        marks, ((highest,),) = self.db.queries([marks_sql, self.highest_row_sql])
        return next((text for _, since, text in parsed(marks) if since == kind), None), highest is None

    def with_rows(self, ids: Collection[int]) -> set[int]:
        queries = self._rows_sql(blocks.ids_by_block(ids), self._id)
        return {int(id) for rows in self.db.look_up(queries) for (id,) in rows}.intersection(ids) if queries else set()

    def taken(self, ids: Collection[int]) -> set[int]:
        """Return those of some ids that have a row or a pair."""
        by_block = blocks.ids_by_block(ids)
        for_rows = self._rows_sql(by_block, f"{self._id}, 0, ''")  # in the form of a pair
        answers = self.db.look_up([*for_rows, *self._stored_sql(by_block)])
        with_rows = {int(id) for rows in answers[: len(for_rows)] for id, _, _ in rows}.intersection(ids)
        stored = self._without_marks(map(parsed, answers[len(for_rows) :]))
        return with_rows.union(self._keys_in(stored, ids, by_block).paired)

    def _rows_sql(self, by_block: Mapping[int, list[int]], columns: str) -> list[str]:
        select, look_ups = f"SELECT {columns} FROM {self._rows} WHERE", _look_ups(by_block, with_starts=False)
        return [self.db.look_up_sql(select, self._id, [*map(str, values)], spans) for values, spans in look_ups]


class _Search:
    """Holds the keys of one look-up.  Their pairs are in the rows that have one of the `names` in `hub_key`."""

    def __init__(self, keys: list[str]) -> None:
        self._keys, self._by_block = set(keys), blocks.keys_by_block(keys)
        self.names = self._keys.union(self._by_block)

    def claims_in(self, rows: Iterable[Row]) -> list[tuple[str, int]]:
        found: list[tuple[str, int]] = []
        for row in rows:
            if row[1] <= blocks.SINCE_MAX:
                found += Block.of(row).claims(self._by_block.get(row[2], ()))
            elif row[1] >= 0 and row[2] in self._keys:
                found.append((row[2], row[0]))
        return found


def _searches(keys: Collection[str]) -> Iterator[_Search]:
    possible = keys if _can_be_key("".join(keys)) else list(filter(_can_be_key, keys))
    longest = max(map(len, possible), default=0)
    return map(_Search, chunks(possible, min(KEY_CHARACTERS_AT_ONCE // (longest + 1) + 1, VALUES_AT_ONCE // 2)))


def _confirmed(claims: list[tuple[str, int]], known: Keys) -> tuple[dict[str, int], Keys]:
    """Return the result of `Pairs.ids`: a claim holds if its id still has that key."""
    if known.later or len(claims) > len(dict(claims)):
        claims.sort(key=lambda claim: (claim[1] in known.paired, known.since(claim[1])))  # so that the latest wins
    return {key: id for key, id in claims if known.at(id) == key}, known


def _look_ups(
    by_block: Mapping[int, list[int]], *, with_starts: bool = True
) -> Iterator[tuple[list[int], list[tuple[int, int]]]]:
    """The values and spans of statements that find some ids, and `with_starts` also the first ids of their blocks.

    A block is never divided, so a pair that moves out of a block's row meanwhile is found in one of its forms.
    """
    values: list[int] = []
    spans: list[tuple[int, int]] = []
    for start, ids in by_block.items():
        if not 0 <= start <= ID_MAX:
            values += [id for id in ids if abs(id) <= ID_MAX] if with_starts else ids
        elif len(ids) < DENSE_MIN or start + blocks.SIZE > ID_MAX:
            values += [*ids, start] if with_starts else ids
        else:
            first = spans.pop()[0] if spans and spans[-1][1] == start - 1 else start
            spans.append((first, start + blocks.SIZE - 1))
        if len(values) >= VALUES_AT_ONCE or len(spans) >= SPANS_AT_ONCE:
            yield values, spans
            values, spans = [], []
    if values or spans:
        yield values, spans


def _can_be_key(text: str) -> bool:
    """A reference may hold any text, also one that SQL cannot."""
    return "\0" not in text and text.encode(errors="replace").decode() == text


def _listed(ids: Iterable[int]) -> str:
    return ", ".join(map(str, ids))
