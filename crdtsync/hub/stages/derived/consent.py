"""Keeps the records without consent out of the query of a derived entity, so that no row or total has their data."""

from __future__ import annotations

import math
from collections.abc import Iterable

from crdtsync.hub.config.lineage import Lineage
from crdtsync.hub.records.stored import read_published
from crdtsync.hub.rules.privacy.dependents import Dependents, owner_of_source
from crdtsync.hub.rules.privacy.screen import Screen
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.stages.derived.sources import Records, Source
from crdtsync.hub.store.state import State


def source_for(config: HubConfig, store: State, derived: str, entity: str, columns: Iterable[str]) -> Source:
    """What the query of the entity `derived` may read of another."""
    restriction, lineage = config.entities[derived].restriction, Lineage(config.entities, config.flows)
    if restriction is None or not lineage.is_covered("consent", entity):
        return Source(store, entity, columns)
    dependents = Dependents(store, owner_of_source(derived, entity), Screen(store, lineage, entity, restriction))
    return ScreenedSource(store, entity, columns, dependents)


class ScreenedSource(Source):
    """A withheld record does not exist for it, and a record counts as changed if one that it belongs to has."""

    def __init__(self, store: State, entity: str, columns: Iterable[str], dependents: Dependents) -> None:
        super().__init__(store, entity, columns)
        self._dependents = dependents
        dependents.begin(resumes=False)  # since each start lists all records

    def changed_keys(self, about: float = math.inf, *, only_foreign: bool = False) -> list[str]:
        keys = dict.fromkeys(super().changed_keys(about, only_foreign=only_foreign))
        for verdicts in self._dependents.reconsidered():
            keys |= dict.fromkeys(verdicts)
        return list(keys)

    def _records(self, rows: dict[str, bytes | None]) -> Records:
        return super()._records({key: row if self._is_allowed(key, row) else None for key, row in rows.items()})

    def _is_allowed(self, key: str, row: bytes | None) -> bool:
        record = read_published(row)
        return record.exists and not self._dependents.verdict(key, record.values).level
