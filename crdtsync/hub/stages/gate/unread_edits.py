"""Compares the rows that a two-way flow is about to delete with what the hub has read of them.

A row that differs may be another one, which the application has just given that key.  So the deletion waits once for
the log.  If the row still differs, it has an edit, which loses to the deletion as `merge/voided_edits.py` would find.
But its event comes too late for that, or never, so the edit is logged from the row.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any

from crdtsync.hub.config.counters import is_reference
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Write
from crdtsync.hub.kit.whole_rows import WholeRow
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.mapping.sameness import is_stored_form, same
from crdtsync.hub.records.duplicates import forward_of
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.tasks.lifecycle import conditions


class UnreadEdits:
    """Serves one flow into a database with an exact log."""

    def __init__(self, pipeline: Pipeline, route: Route) -> None:
        self._pipeline, self._route, self._entity = pipeline, route, route.flow.entity
        self._awaited_version = 0.0  # the deletions up to this one have waited for the log

    def check(self, doomed: Sequence[tuple[Write, WholeRow]]) -> None:
        """Call it before the rows are saved.  Raises MustWait."""
        pipeline, route = self._pipeline, self._route
        if not (edited := self._edited(doomed)):
            return
        if (version := max(write.version for write, _ in doomed if write.key in edited)) > self._awaited_version:
            now = pipeline.in_flight.awaited_log[route.link_prefix] = pipeline.clock.time()
            self._awaited_version = max(version, now * 1e6)  # so that the batch's other calls do not wait in turn
            raise conditions.MustWait(conditions.LOG.about(route.flow.system))
        with pipeline.work() as work:
            for record in work.records(
                self._entity, [key for key in edited if not forward_of(work, self._entity, key)]
            ):
                pipeline.mergers[self._entity].voided_edits.log_unread(work, record, route, edited[record.key])

    def _edited(self, doomed: Sequence[tuple[Write, WholeRow]]) -> dict[str, dict[str, Any]]:
        """Return the unread values by key.  The hub's own writes can change references and stamps, so not those."""
        route, work, edited = self._route, Work(self._pipeline.state), {}
        rows = {write.key: row for write, row in doomed if write.deleted and not write.erase}
        for record in work.records(self._entity, list(rows)):
            link = work.link(record, route.link_prefix)
            edited[record.key] = {
                name: value
                for name, value in unread_values(route, record.key, link, rows[record.key].data)
                if not (name in route.mapper.stamped_fields or is_reference(work.state, self._entity, name))
            }
        return {key: values for key, values in edited.items() if values}


def unread_values(route: Route, key: str, link: Link, row: dict[str, Any]) -> Iterator[tuple[str, Any]]:
    """Yield the fields in which a row differs from what the hub has read of it or written to it, with their values."""
    with suppress(Invalid):
        for name, value in route.mapper.fields.seal(key, route.reading.read(row) or {}, link.known).items():
            had = [each[name] for each in (link.known, link.pending) if name in each]
            if had and not any(same(value, each) or is_stored_form(value, each) for each in had):
                yield name, value
