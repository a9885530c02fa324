"""Remembers the ids that were drawn for rows which have not been inserted, so that a retry draws no more.

A server's counter takes no id back after a rollback, and people see its gaps, for example on receipts.  Before an id is
used, the database is asked whether it is still safe.  So forgetting one, as at a restart, costs only that id.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import islice
from typing import NamedTuple

from crdtsync.hub.rules.ids.pairs import Pairs

IDS_MAX = 100_000  # for one entity.  The oldest go first, since their records may have been deleted


class DrawnId(NamedTuple):
    id: int
    condition: str  # in SQL.  It holds unless the counter has gone back since, or may have


class UnusedIds:
    """Serves one table."""

    def __init__(self) -> None:
        self.by_key: dict[str, DrawnId] = {}

    def note(self, ids: Mapping[str, DrawnId]) -> None:
        self.by_key |= ids
        self.forget(list(islice(self.by_key, max(len(self.by_key) - IDS_MAX, 0))))

    def forget(self, keys: Iterable[str]) -> None:
        for key in keys if self.by_key else ():
            self.by_key.pop(key, None)

    def take(self, pairs: Pairs, keys: Iterable[str], chosen: Iterable[int]) -> dict[str, DrawnId]:
        """Remove the ids of the keys, and return those that are safe.  Other rows are about to get the `chosen` ids."""
        if not (found := {key: self.by_key.pop(key) for key in keys if key in self.by_key}):
            return {}
        conditions, ids = sorted({each.condition for each in found.values()}), {each.id for each in found.values()}
        answers = pairs.db.queries([f"SELECT count(*) FROM (SELECT 1) one WHERE {each}" for each in conditions])
        holding = {condition for condition, ((count,),) in zip(conditions, answers, strict=True) if int(count)}
        free = ids.difference(chosen, pairs.with_rows(ids), pairs.keys(ids).paired)
        owners = {each.id: key for key, each in found.items() if each.id in free and each.condition in holding}
        return {key: found[key] for key in owners.values()}
