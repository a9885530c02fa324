"""Lets the comparison of a two-way table without a key see the deletions that a dropped column hides.

Such a row is known by its values, so the drop *shortens* it to another record.  If another database has dropped the
column too and was compared first, that record exists already.  A row that this table has deleted meanwhile would then
pass for one that it has yet to get.

So before the comparison, this module notes in the links that the table has a shortened row for each row that its log
has last shown.  If the comparison then misses such a row, the table has deleted it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress

from crdtsync.hub.connector import Write
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.sql.row_names import name_of
from crdtsync.hub.operations.comparison import KEYS_AT_ONCE
from crdtsync.hub.operations.reading import chunks, record_keys
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.migrations.models import model_in
from crdtsync.hub.safety.verification.passes import Job
from crdtsync.hub.spec import COPIES, ROW
from crdtsync.hub.store.links import assumptions, corrections
from crdtsync.hub.store.links.edit import EXISTS, Snapshot, next_edit
from crdtsync.hub.tasks.steps import Steps


class ShortenedRows:
    """Serves one pass that follows a gap."""

    def __init__(self, job: Job) -> None:
        self._pipeline, self._connector, self._route = job.pipeline, job.connector, job.side.route
        flow = self._flow = job.side.flow
        model = model_in(job.pipeline.state.rows.load, flow.system, flow.resource)
        self._lost = set(sql.fields_from(flow, model.dropped_columns)) if model else set()
        self._copies = Counter[tuple[str, str]]()  # by what is left of the rows that the log has last shown

    def assume(self, rest: Callable[[], Steps[None]]) -> Steps[None]:
        """Call it before the table is read."""
        for keys in self._pages() if self._lost else ():
            work = Work(self._pipeline.state)
            for record in work.records(self._flow.entity, keys):
                self._count(work, record)
            yield from rest()
        for keys in self._pages() if self._copies else ():
            self._assume_page(keys)
            yield from rest()

    def _pages(self) -> Iterator[list[str]]:
        return chunks(record_keys(self._pipeline.state, self._flow.entity), KEYS_AT_ONCE)

    def _count(self, work: Work, record: Record) -> None:
        link = work.link(record, self._route.link_prefix)
        if link.exists and self._has_lost_values(row := link.known | link.pending):
            with suppress(ValueError):  # the values have been erased
                self._copies[self._remainder(record.key, row)] += row.get(COPIES) or 1

    def _assume_page(self, keys: list[str]) -> None:
        """The comparison's number would replace the record's, so a row that has also gained copies is counted here."""
        before, entity = Work(self._pipeline.state), self._flow.entity
        records = before.records(entity, keys)
        grown = [each.key for each in records if 0 < self._had(before, each) < each.merged.values.get(COPIES, 1)]
        writes = [Write(key, self._route.mapper.key_data(key), {}, {}) for key in grown]
        rows = zip(grown, self._connector.look_up(self._flow, writes) if writes else (), strict=True)
        counted = {key: row.data[COPIES] if row else 0 for key, row in rows}
        with self._pipeline.work() as work:
            for record in work.records(entity, keys):
                if had := self._had(work, record):
                    self._assume_row(work, record, had, counted.get(record.key, had))

    def _had(self, work: Work, record: Record) -> int:
        """Return how many rows the drop has shortened to this record, or 0 if the link knows of the record itself."""
        link, merged = work.link(record, self._route.link_prefix), record.merged
        if link.known or link.edits or link.may_exist or not merged.exists or self._has_lost_values(merged.values):
            return 0
        return self._copies[self._remainder(record.key, self._route.mapper.select(merged.values))]

    def _assume_row(self, work: Work, record: Record, had: int, has: int) -> None:
        link, merged = work.link(record, self._route.link_prefix), record.merged
        row = self._route.mapper.select(merged.values) | {COPIES: has, EXISTS: True}
        for name, value in row.items() if has else ():
            assumptions.assume_form(link, name, value, value, merged.time_of(name))
        if has != had:
            total, now = merged.values[COPIES], work.clock.time()
            edit = next_edit("lww", None, total, total + has - had, now, merged.time_of(COPIES))
            corrections.take_edit(link, COPIES, edit)
            record.touch([COPIES])
        record.dirty[self._route.link_prefix] = self._route.rules

    def _has_lost_values(self, row: Snapshot) -> bool:
        return any(row.get(name) is not None for name in self._lost)

    def _remainder(self, key: str, row: Snapshot) -> tuple[str, str]:
        """Return the local ids with which the key begins, and a digest of the values that the table still has."""
        left = {name: row[name] for name in row.keys() - self._lost - {ROW, COPIES, EXISTS}}
        return key.rpartition("/")[0], name_of(self._route.mapper.fields.unseal(left), 0)
