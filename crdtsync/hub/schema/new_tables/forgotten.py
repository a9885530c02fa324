"""Keeps a table from being copied again while its source has forgotten records, which a successor would bring back.

The table's events are dropped while it is held, so the hub looks those rows up.  Where it cannot, or where the rows
have to stay in the source, a person ends the wait by asking for a backfill.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from crdtsync.hub.config.ids import is_local
from crdtsync.hub.connector import Connector, Unavailable, Write
from crdtsync.hub.connectors import sql
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.mapping.mapper import Mapper
from crdtsync.hub.operations.reading import record_keys
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.migrations.holds import load_holds
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.hidden_keys import Summary, summary_of
from crdtsync.hub.store.state import State

KEYS_AT_ONCE = 1000


class ForgottenRows:
    def __init__(self, config: HubConfig, store: State, connect: Callable[[str], Connector]) -> None:
        self._config, self._store, self._connect = config, store, connect

    def reason_to_wait(self, reader: Flow, table: TableDefinition) -> str:
        """Return a warning for the status, or an empty string if the table can be copied again."""
        erased_at = self._store.rows.get(state.ERASED + reader.entity)
        backfill_at = self._store.rows.get(state.BACKFILL_REQUESTS + reader.name, 0)
        if erased_at is None or backfill_at > max(erased_at, load_holds(self._store, reader.system).changed_at):
            return ""
        summary = summary_of(self._store.bucket, state.merged_prefix(reader.entity)) or Summary()
        hidden = summary.in_sources.get(state.link_prefix(reader.entity, reader.link), 0)
        count = None if hidden else self._count_in_source(reader, table)
        advice = "Delete them there. To copy them all the same, run"
        if count is None:
            count = hidden + sum(1 for _ in self._keys(reader))
            advice = "The hub can no longer find them by their keys. Delete them there, and then run"
        if not count:
            return ""
        return (
            f"The table {table.name} waits to be copied again, which would bring back forgotten records that "
            f"{reader.system} may still have: {count:,}. {advice}: crdtsync hub backfill {reader.name}"
        )

    def _keys(self, reader: Flow) -> Iterator[str]:
        """Yield the keys of the erased records that the source had when the table was last read."""
        prefix = state.link_prefix(reader.entity, reader.link)
        for keys in chunks(record_keys(self._store, reader.entity), KEYS_AT_ONCE):
            work = Work(self._store)
            erased = (record for record in work.records(reader.entity, keys) if record.merged.erased)
            yield from (record.key for record in erased if work.link(record, prefix).exists)

    def _count_in_source(self, reader: Flow, table: TableDefinition) -> int | None:
        """Return None unless the records' keys are values that the table still has."""
        config, columns = self._config, sql.key_columns(reader)
        parents = (reader.foreign_keys.get(reader.first_name(name)) for name in columns)
        has_local_ids = any(is_local(config, entity) for entity in (reader.entity, *parents) if entity)
        if reader.is_keyless or has_local_ids or not all(map(table.column, columns)):
            return None
        mapper, count = Mapper(reader, Fields(config.entities[reader.entity], None)), 0
        for keys in chunks(self._keys(reader), KEYS_AT_ONCE):
            writes = [Write(key, mapper.key_data(key), {}, {}) for key in keys]
            try:
                count += sum(row is not None for row in self._connect(reader.system).look_up(reader, writes))
            except Unavailable:  # as when the keys do not fit the columns' new types
                return None
        return count
