"""Makes sure that a two-way deletion meets its own row, where the hub could not insert another one again in full.

The application may just have given the key to a row that is equal in all that the hub reads, but has other values or
children that it does not sync.  So the deletion notes the whole row, waits until the log has been read, and goes ahead
once the row under its key is still the same.
"""

from __future__ import annotations

from collections.abc import Sequence

from xxhash import xxh3_128_intdigest

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Write
from crdtsync.hub.connectors import sql
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.whole_rows import WholeRow
from crdtsync.hub.rules.migrations.models import model_in
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.gate.addresses import bare_name
from crdtsync.hub.tasks.lifecycle import conditions

WAITS_MAX = 3  # for a row that keeps changing, such as in a column with the time of the last visit
REMEMBERED_MAX = 100_000  # deletions


class EqualRows:
    """Serves one flow into a database with an exact log."""

    def __init__(self, pipeline: Pipeline, route: Route) -> None:
        self._pipeline, self._route = pipeline, route
        self._seen: dict[tuple[str, int], list[int]] = {}  # by a deletion's key and version, the digests of its rows

    def check(self, doomed: Sequence[tuple[Write, WholeRow]]) -> None:
        """Call it before the rows are saved.  Raises MustWait."""
        deletions = [(write, row) for write, row in doomed if write.deleted and not write.erase]
        if not deletions or self._route.flow.is_keyless:
            return
        if not self._has_unsynced_columns():
            deletions = [(write, row) for write, row in deletions if not all(map(self._is_synced, row.cascade))]
        if len(self._seen) > REMEMBERED_MAX:
            self._seen = {id: self._seen[id] for write, _ in deletions if (id := _id(write)) in self._seen}
        must_wait = False
        for write, row in deletions:
            digests = self._seen.setdefault(_id(write), [])
            digest = xxh3_128_intdigest(codec.pack([row.content, sorted(row.cascade.items())]))
            if digest not in digests and len(digests) < WAITS_MAX:
                digests.append(digest)
                must_wait = True
        if must_wait:
            self._pipeline.in_flight.awaited_log[self._route.link_prefix] = self._pipeline.clock.time()
            raise conditions.MustWait(conditions.LOG.about(self._route.flow.system))

    def _is_synced(self, table: str) -> bool:
        """`unseen_children.py` protects the rows of such a table from a cascade."""
        flows = self._pipeline.config.whole.flows_of(self._route.flow.system)
        return any(bare_name(flow.resource) == bare_name(table) for flow in flows)

    def _has_unsynced_columns(self) -> bool:
        """Return whether the table has a column that the hub does not both read and write."""
        flow, reader = self._route.flow, self._route.reading.flow
        if (model := model_in(self._pipeline.state.rows.load, flow.system, flow.resource)) is None:
            return False
        stored = {each.name for each in model.table.columns if not each.computed} - set(sql.key_columns(flow))
        read, sends = sql.used_columns(reader, stored), self._route.mapper.sends
        return any(name not in read or not any(map(sends, sql.fields_from(flow, [name]))) for name in stored)


def _id(write: Write) -> tuple[str, int]:
    return write.key, write.version
