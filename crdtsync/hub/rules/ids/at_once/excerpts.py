"""The part of a table's pairs that one delivery needs.  It is read ahead, and checked when the delivery is written."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import NamedTuple

from crdtsync.hub.connectors.sql.single_requests import NeedsSteps
from crdtsync.hub.rules.ids import blocks
from crdtsync.hub.rules.ids.blocks import Row
from crdtsync.hub.rules.ids.pairs import ID_MAX, Keys, Pairs


class Question(NamedTuple):
    query: str
    take: Callable[[list[Row]], None]  # gets its rows


class Excerpt(Pairs):
    """Answers like `Pairs`, from rows that it has read.  Whatever was not expected costs another request.

    A row that was found by its key is taken to be the latest pair of its id, since only a rename or a restore adds
    another.  The `conditions` check that too.
    """

    def __init__(self, like: Pairs, ask: Callable[[], None]) -> None:
        """`ask` has the `questions` answered."""
        super().__init__(like.db, like.table, like.flow, like.column, like.spelling)
        self._ask, self.questions = ask, list[Question]()
        self.added: dict[str, int] = {}  # the new pairs, by key
        # Once the questions are answered, `_read` has exactly the stored rows with one of `_names` or of `_ids`.
        self._read, self._names, self._ids = set[Row](), set[str](), set[int]()
        self._assumed: set[int] = set()  # the ids that are taken to have no pair from a later version on
        self._has_row: dict[int, bool] = {}  # by id
        self._highest_row: int | None = None

    # -- what the next request asks

    def expect_keys(self, keys: Collection[str]) -> None:
        self._expect_names({*keys, *blocks.keys_by_block(keys)})
        self.expect_ids([id for _, id in self.spelling.ids_in(keys)])

    def expect_ids(self, ids: Collection[int]) -> None:
        self._expect_pairs(ids)
        self._expect_rows(ids)

    def expect_highest(self) -> None:
        """Prepare for `highest_row` and `highest_paired`."""
        assert self.table is not None
        stored = f"FROM {self.table.sql} WHERE resource = {self.db.text(self.flow.first_resource)}"
        for id in "max(id)", f"max(id) - mod(max(id), {blocks.SIZE})":
            self.questions.append(Question(self._by_id([f"coalesce((SELECT {id} {stored}), 0)"]), self._take_last))
        self.questions.append(Question(f"SELECT coalesce(({self.highest_row_sql}), 0), 0, ''", self._take_highest_row))

    def _expect_names(self, names: set[str]) -> None:
        if self.table is not None and (new := names - self._names):
            self._names |= new
            self.questions.append(Question(self._by_name(new), self._read.update))

    def _expect_pairs(self, ids: Iterable[int]) -> None:
        if self.table is not None and (new := _with_starts(ids) - self._ids):
            self._ids |= new
            self.questions.append(Question(self._by_id(new), self._read.update))

    def _expect_rows(self, ids: Iterable[int]) -> None:
        if new := [id for id in ids if id not in self._has_row and abs(id) <= ID_MAX]:
            self._has_row |= dict.fromkeys(new, False)
            query = self.db.look_up_sql(f"SELECT {self._id}, 0, '' FROM {self._rows} WHERE", self._id, [*map(str, new)])
            self.questions.append(Question(query, lambda rows: self._has_row.update({row[0]: True for row in rows})))

    def _take_last(self, rows: list[Row]) -> None:
        self._read.update(rows)
        self._ids |= _with_starts(row[0] for row in rows)

    def _take_highest_row(self, rows: list[Row]) -> None:
        self._highest_row = rows[0][0]

    def _by_name(self, names: Collection[str]) -> str:
        assert self.table is not None
        return self.table.select_sql(self.flow.first_resource, "hub_key", self.table.texts(names))

    def _by_id(self, ids: Iterable[int | str]) -> str:
        assert self.table is not None
        return self.table.select_sql(self.flow.first_resource, "id", list(map(str, ids)))

    # -- the reads of `Pairs`

    @classmethod
    def ids_together(cls, wanted: Mapping[Pairs, Collection[str]]) -> dict[Pairs, tuple[dict[str, int], Keys]]:
        return {pairs: pairs.ids(keys) for pairs, keys in wanted.items()}

    def taken(self, ids: Collection[int]) -> set[int]:
        return self.with_rows(ids).union(self.keys(ids).paired)

    def _claims(self, keys: Collection[str]) -> list[tuple[str, int]]:
        claims = super()._claims(keys)
        renamed = {id for id, since, _ in self._read if since > 0}
        self._assumed |= {id for _, id in claims} - renamed
        return claims

    def _named(self, names: set[str]) -> Collection[Row]:
        self._expect_names(names)
        return self._known()

    def _stored(self, by_block: Mapping[int, list[int]]) -> set[Row]:
        self._expect_pairs(id for ids in by_block.values() for id in ids if id not in self._assumed)
        return set() if self.table is None else self._without_marks([self._known()])

    def _known(self) -> set[Row]:
        self._ask()
        return self._read | {(id, 0, key) for key, id in self.added.items()}

    def with_rows(self, ids: Collection[int]) -> set[int]:
        self._expect_rows(ids)
        self._ask()
        return set(filter(self._has_row.get, ids))

    def highest_row(self) -> int | None:
        return self._highest_row

    def highest_paired(self) -> int:
        """The new pairs do not count."""
        return self._highest_paired_from(max((id for id, _, _ in self._read), default=0))

    @property
    def is_used(self) -> bool:
        return bool(self._read)

    def known_keys(self) -> Keys:
        """Return the keys of all ids that need no further request."""
        return self.keys(self._ids | self._assumed)

    # -- the single request

    def lock(self) -> None:
        """Pairs without a row of the delivery are added only in steps."""
        raise NeedsSteps

    def add_first(self, ids: Mapping[str, int]) -> None:
        """Each id was found to have no pair, or is above `highest_paired`.  So all rows about it have been read."""
        self.added |= ids
        self._ids |= _with_starts(ids.values())

    def statements(self) -> Iterable[str]:
        return self._add_first_sql(self.added) if self.added else ()

    def conditions(self) -> Iterator[str]:
        """Yield conditions that hold while the pair table would give the same answers."""
        if self.table is None or not self.is_used:
            return
        queries = [self._by_id(self._ids), *([self._by_name(self._names)] if self._names else [])]
        found = f"SELECT DISTINCT concat(id, '_', since, '_', hub_key) pair FROM ({' UNION ALL '.join(queries)}) a"
        read = self.table.texts([f"{id}_{since}_{key}" for id, since, key in self._read])
        same = f"count(CASE WHEN pair IN ({', '.join(read)}) THEN 1 END)"
        yield f"(SELECT count(*) = {len(read)} AND {same} = {len(read)} FROM ({found}) b)"
        if assumed := self._assumed - self._ids:
            yield f"(SELECT max(since) > 0 FROM ({self._by_id(assumed)}) a) IS NOT TRUE"


def _with_starts(ids: Iterable[int]) -> set[int]:
    """Return the values of `id` in the rows that may pair some ids, and in the table's marks."""
    possible = [id for id in ids if abs(id) <= ID_MAX]
    return {0, *possible, *(id - id % blocks.SIZE for id in possible if id > 0)}
