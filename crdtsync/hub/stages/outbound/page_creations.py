"""Plans and confirms a two-way flow's creations for whole pages of a backfill, without an item for each record.

The records of such a page share their link, so a byte for each says how far it has come; see `shared_links.py`.  Items
are made only for what goes wrong, and for a record that changes while it is sent.  `TwoWay` then takes those.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from xxhash import xxh3_64_hexdigest

from crdtsync.hub._native import NewRows
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Write
from crdtsync.hub.mapping.pages import Item
from crdtsync.hub.records.spellings import Spellings
from crdtsync.hub.stages.commit.followers import Page
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.outbound.items import compiled_builder
from crdtsync.hub.stages.outbound.settled import SettledWrites
from crdtsync.hub.stages.outbound.stored_forms import StoredForms
from crdtsync.hub.store.links.edit import EXISTS
from crdtsync.hub.store.links.intent import Creations


@dataclass
class PlannedPages:
    creations: Creations  # its `rows` are those of all records that are planned
    calls: list[Sequence[Write]] = field(default_factory=list)  # of the connector
    left: list[str] = field(default_factory=list)  # the keys of the records that have to be planned one by one


class PageCreations:
    def __init__(self, pipeline: Pipeline, route: Route, settled: SettledWrites, forms: StoredForms) -> None:
        self._pipeline, self._route, self._settled, self._forms = pipeline, route, settled, forms

    def plan(self, calls: Sequence[Sequence[Page]], records_max: int) -> PlannedPages:
        """Note the creations in the pages of each call.  Afterwards the pages have only the planned records."""
        with self._pipeline.work() as work:
            planned = PlannedPages(Creations(work.clock.unique_id(), {EXISTS: True}, {}, {}, -math.inf, rows={}))
            writer = self._settled.writer(work.entity(self._route.flow.entity))
            if Spellings(work, self._route).matter or self._pipeline.change_log.has_renames:
                writer = None
            for pages in calls:
                fits = writer is not None and sum(map(len, pages)) <= records_max
                needs_rows = fits and any(self._forms.may_differ(page) for page in pages if page)
                writes = self._new_rows(pages, planned.creations) if fits and not needs_rows else None
                for page in pages:
                    for key in writer.plan_page(page) if writer and writes else list(page):
                        planned.left.append(key)
                        del page[key]
                    planned.creations.rows.update(page)
                if writes and len(writes) > sum(map(len, pages)):
                    writes = self._new_rows(pages, planned.creations)
                    assert writes is not None  # or the planned records would be confirmed without a write
                if writes:
                    planned.calls.append(writes)
        return planned

    def _new_rows(self, pages: Sequence[Page], creations: Creations) -> Sequence[Write] | None:
        """Return None if a record is unusual."""
        builder = compiled_builder(self._route.mapper)
        columns = self._route.mapper.writing_columns()
        if builder is None or columns is None or columns.fields is not None:
            return None
        rows = NewRows(builder, creations.id, xxh3_64_hexdigest)
        return rows if all(map(rows.add_rows, pages)) else None

    def confirm(self, planned: PlannedPages, pages: Sequence[Page]) -> list[str]:
        """The system has stored all records.  Returns the keys of those that have to be confirmed one by one.

        A record that has got another key meanwhile is left unanswered, as after a crash.
        """
        with self._pipeline.work() as work:
            writer, now = self._settled.writer(work.entity(self._route.flow.entity)), work.clock.time()
            left = [key for page in pages for key in (page if writer is None else writer.confirm_page(page, now))]
            if sum(map(len, pages)) < len(planned.creations.rows) and not self._pipeline.change_log.has_renames:
                left += set(planned.creations.rows).difference(*pages)
        return sorted(left)

    def items(self, planned: PlannedPages, keys: Iterable[str]) -> list[Item]:
        """As `TwoWay.plan` would have made them."""
        builder, creations, keys = compiled_builder(self._route.mapper), planned.creations, list(keys)
        if builder is None:  # then nothing is planned
            return []
        rows: list[bytes | None] = [creations.rows[key] for key in keys]
        items = list(filter(None, builder.packed_records(keys, rows, creations.id, xxh3_64_hexdigest)))
        for item in items:
            item.intent = creations
        return items
