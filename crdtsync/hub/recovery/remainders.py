"""Finds the rows of a table without a key that a dropped column has left of deleted records.

Such a row is known by its values, so the drop gives it another key.  If its deletion was still on its way, the deletion
would miss it, and the row would pass for an insert.  An update in another system would then leave both forms.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

from crdtsync.hub.connectors.sql.row_names import name_of
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.operations.comparison import Mismatch
from crdtsync.hub.operations.sides import Side
from crdtsync.hub.records.merged import next_version
from crdtsync.hub.spec import COPIES, ROW
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.store.links.edit import EXISTS, NEVER
from crdtsync.hub.store.links.link import Link


class Remainders:
    """Serves one pass over a two-way table.  `fields` are those that its rows have now."""

    def __init__(self, pipeline: Pipeline, side: Side, fields: set[str]) -> None:
        self._pipeline, self._side, self._fields = pipeline, side, fields - {ROW, COPIES}
        self._origins: dict[tuple[str, str], list[str]] = defaultdict(list)  # the deleted records, by what is left

    def note_origins(self, keys: list[str]) -> None:
        """Remember those of the records whose deletions the table has yet to get, and that have lost a column."""
        for key, link in self._undeleted(keys):
            had = link.known | link.pending  # it may have a null for the column by now
            if had.keys() - self._fields - {ROW, COPIES, EXISTS}:
                with suppress(ValueError):  # the values have been erased
                    self._origins[self._remainder(key, self._side.route.mapper.fields.unseal(had))].append(key)

    def separate(self, rows: list[Mismatch]) -> tuple[list[Mismatch], list[Mismatch]]:
        """Return the rows without the copies that are left of deleted records, and the rows that have such copies."""
        living, outdated = [], []
        for row in rows:
            if not (row.event and (deleted := self._deleted_copies(row))):
                living.append(row)
                continue
            outdated.append(row)
            if (left := row.event.data[COPIES] - deleted) > 0:
                living.append(row._replace(event=replace(row.event, data=row.event.data | {COPIES: left})))
        return living, outdated

    def count_as_known(self, rows: list[Mismatch]) -> None:
        """Count their records as ones that the hub has had, since it deletes no other rows.

        They get no time of deletion, because another system may yet show the same values in a row that lives on.
        """
        if keys := [each.key for each in rows if _is_unheard_of(each)]:
            with self._pipeline.work() as work:
                for record in work.records(self._side.flow.entity, keys):
                    if not record.merged.version:
                        record.merged.version, record.merged_changed = next_version(0, work.clock.time()), True

    def _deleted_copies(self, row: Mismatch) -> int:
        """A row that the log has shown has none.  A branch cannot add the record that its deletion would need."""
        route = self._side.route
        is_branch = route.link_prefix in self._pipeline.layouts[route.flow.entity].branches
        if not (self._origins and row.event) or row.link.may_exist or (is_branch and _is_unheard_of(row)):
            return 0
        try:
            values = self._side.values(row.event) or {}
        except Invalid:
            return 0
        origins = self._undeleted(self._origins.get(self._remainder(row.key, values), []))
        return sum(link.pending.get(COPIES) or link.known.get(COPIES) or 1 for _, link in origins)

    def _undeleted(self, keys: list[str]) -> list[tuple[str, Link]]:
        """Return the deleted records whose rows the table had when its log last showed them."""
        states = zip(keys, self._side.states(self._pipeline.state, keys), strict=True)
        deleted = ((key, link) for key, (merged, link) in states if merged.version and not merged.exists)
        return [(key, link) for key, link in deleted if link.claims_row]

    def _remainder(self, key: str, values: Mapping[str, Any]) -> tuple[str, str]:
        """Return the local ids with which the key begins, and a digest of the values that the table still has."""
        return key.rpartition("/")[0], name_of({name: values.get(name) for name in self._fields}, 0)


def _is_unheard_of(row: Mismatch) -> bool:
    return not row.merged.version and row.merged.deleted_at <= NEVER
