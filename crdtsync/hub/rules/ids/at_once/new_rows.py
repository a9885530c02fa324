"""Gives ids to the new rows of one table, before any of them is written."""

from __future__ import annotations

from collections.abc import Mapping

from crdtsync.hub._native import split_keys
from crdtsync.hub.connectors.sql.drawing_ahead import Demand, Supply
from crdtsync.hub.connectors.sql.single_requests import NeedsSteps
from crdtsync.hub.rules.ids.at_once.drafts import Draft
from crdtsync.hub.rules.ids.at_once.excerpts import Excerpt
from crdtsync.hub.rules.ids.keys import as_id
from crdtsync.hub.rules.ids.original_ids import SAMPLES
from crdtsync.hub.rules.ids.tables import Tables
from crdtsync.hub.rules.ids.unused_ids import DrawnId


class NewRows:
    """Takes turns of `demand`, `note` and `assign` while rows are `lacking` an id."""

    def __init__(self, tables: Tables, excerpt: Excerpt, drafts: list[Draft]) -> None:
        entity = excerpt.flow.entity
        earlier = tables.unused_ids[entity].by_key
        self._excerpt, self._drafts = excerpt, drafts
        self._originals, self._reserved = tables.original_ids(excerpt), tables.kept(entity)
        self._has_equal_ids = tables.equal_ids(excerpt) is not None  # those are not drawn here
        self._is_generated = entity in tables.generated
        self._draft_of = {key: draft for draft in drafts for key in draft.new}
        self._earlier = {key: earlier[key] for key in self._draft_of if key in earlier}
        numbers = dict(zip(self._draft_of, split_keys(list(self._draft_of))[1], strict=True))
        self.lacking = sorted(numbers, key=numbers.__getitem__)  # neighbouring keys get neighbouring ids
        self.drawn: dict[str, DrawnId] = {}  # by key
        self._supply: Supply | None = None
        self._own = range(0)  # the ids that only the hub has got
        excerpt.expect_ids({*numbers.values(), *(each.id for each in self._earlier.values())})
        excerpt.expect_highest()

    def demand(self, *, is_first: bool) -> Demand | None:
        """The first is made before any pair is read, so it leaves out the rows that are likely to have an id."""
        keys = [key for key in self.lacking if not (is_first and self._is_likely_numbered(key))]
        if not keys or not self._is_generated or self._has_equal_ids:
            return None
        originals = self._originals
        wanted = sorted(id for id in originals.wanted(keys, self._reserved) if id >= self._own.stop)
        samples = [self._draft_of[key].sample(key, with_references=not is_first) for key in keys[:SAMPLES]]
        return Demand(self._excerpt.flow, len(keys), wanted, originals.id_max, originals.last_noted, samples)

    def _is_likely_numbered(self, key: str) -> bool:
        is_reserved = (id := as_id(key)) is not None and (id <= 0 or id in self._reserved)
        return is_reserved or key in self._earlier or self._excerpt.spelling.id_in(key) is not None

    def note(self, supply: Supply) -> None:
        self._supply, self._own = supply, self._originals.add_drawn(supply.drawn)

    def assign(self) -> None:
        """Raises NeedsSteps."""
        excerpt = self._excerpt
        known, _ = excerpt.ids(self.lacking)
        self.lacking = [key for key in self.lacking if key not in known]
        self._assign_earlier()
        for draft in self._drafts:
            self._add(draft.kept_ids(set(self.lacking), self._own))
        if self.lacking:
            self._add(dict(zip(self.lacking, self._other_ids(), strict=False)))

    def _assign_earlier(self) -> None:
        ids = {self._earlier[key].id: key for key in self.lacking if key in self._earlier}
        taken = self._excerpt.with_rows(ids) | self._excerpt.keys(ids).paired.keys()
        self._add(free := {key: id for id, key in ids.items() if id not in taken})
        self.drawn |= {key: self._earlier[key] for key in free}

    def _other_ids(self) -> list[int]:
        """Return ids for the rows that cannot keep theirs.  Those in a gap are left for the rows that fill it."""
        excerpt, count, used = self._excerpt, len(self.lacking), set(self._excerpt.added.values())
        above = max(excerpt.highest_row() or 0, excerpt.highest_paired(), self._reserved.stop - 1)
        if not self._is_generated:
            first = max([above, *used]) + 1
            return list(range(first, first + count))
        ids = [id for id in (self._supply.ids if self._supply else ()) if id not in used][-count:]
        if ids and ids[0] <= above:  # the counter lags behind the table or its pairs
            raise NeedsSteps
        return ids

    def _add(self, ids: Mapping[str, int]) -> None:
        self._excerpt.add_first(ids)
        self.lacking = [key for key in self.lacking if key not in ids]
        if self._supply is not None:
            self.drawn |= {key: DrawnId(id, self._supply.condition) for key, id in ids.items()}
