"""Merges the records that have only got movements in their stored rows, with the routine in native/hub_movements.pxi.

Such a record gets a new version and level, and an entry in the change log for each movement.  The rest of its row is
copied without being decoded.  `Ledgers.merge_movements` takes every record that needs more: one with an open conflict,
several moved ledgers, locations, or a level that something else has changed.
"""

from __future__ import annotations

from crdtsync.hub._native import LedgerRows
from crdtsync.hub.kit import codec
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.records.merged import VERSION_STEP, next_version
from crdtsync.hub.records.work import EntityWork, Work
from crdtsync.hub.stages.merge.ledgers import COUNT_SLACK
from crdtsync.hub.store.logs.change_log import PackedChange


class MovedRows:
    def __init__(self, fields: Fields, ledgers: frozenset[str]) -> None:
        """`ledgers` are those that are no location."""
        self._least = {name: fields.entity.fields[name].min for name in ledgers}

    def merge(self, work: Work, records: EntityWork) -> None:
        """Take the records that it can merge out of `records.moved`."""
        ledgers, bucket = self._ledgers(work.clock.time()), work.state.bucket
        for key, movements in list(records.moved.items()):
            row, name = records.rows[key], movements[0].field
            if row is not None:  # otherwise the record's first merge will find them
                ledger = bucket.map(f"{records.entity}:{key}").ledger(name)
                if name not in ledgers or (counted := ledger.counted_at) is None:
                    continue
                merged = ledgers[name].merge(key, row, movements, ledger.value, counted.timestamp(), records.changes)
                if merged is None:
                    continue
                if merged is not row:
                    records.rows[key] = merged
                    records.merged_in_rows.append(key)
            del records.moved[key]

    def _ledgers(self, now: float) -> dict[str, LedgerRows]:
        versions = next_version(0, now), VERSION_STEP
        return {
            name: LedgerRows(codec.COMPILED, name, least, now, versions, COUNT_SLACK, PackedChange)
            for name, least in self._least.items()
        }
