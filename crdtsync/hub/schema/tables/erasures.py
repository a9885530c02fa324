"""Keeps the list of a system's tables of old data, and deletes the rows of forgotten records in them.

It needs no request.  The store has the time of each entity's last erasure, and each table the time that it reflects.
So a new table also loses the records that were forgotten while their flow was waiting.

The tables also lose the records that a flow removes from the system for lack of consent.  Its writer notes their keys.
If a table's own entity has ended, `withdrawals.py` finds its records from those of the entities that go on.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from itertools import chain, islice
from typing import Any

from msgspec.structs import replace

from crdtsync.hub.config.ids import column_of, id_columns, is_database
from crdtsync.hub.connector import Unavailable, Write
from crdtsync.hub.connectors import connector_class
from crdtsync.hub.connectors.numbering import NumbersRows
from crdtsync.hub.kit.alterations import alterations_of
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.kit.catalogue import Catalogue, SchemaRefused
from crdtsync.hub.kit.spelling import split_key
from crdtsync.hub.mapping.mapper import NULL_PART
from crdtsync.hub.records.claims import Claims
from crdtsync.hub.records.stored import load_published, read_merged, read_published
from crdtsync.hub.rules.identity.checks import known_connector
from crdtsync.hub.rules.ids.keys import Spelling
from crdtsync.hub.rules.ids.origins import origins_of
from crdtsync.hub.rules.ids.pairs import SET_UP, Pairs, PairTable
from crdtsync.hub.rules.migrations.models import load_model
from crdtsync.hub.rules.privacy.screen import Level, Screen
from crdtsync.hub.schema.tables.known import Known
from crdtsync.hub.schema.tables.withdrawals import OldRecords, outlines_for
from crdtsync.hub.spec import ROW, Field, Flow, HubConfig, LocalIds, RowKey
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.store import state
from crdtsync.hub.store.first_copies import has_had_first_copy
from crdtsync.hub.store.inventory import retained
from crdtsync.hub.store.inventory.retained import RetainedTable
from crdtsync.hub.store.state import State

log = logging.getLogger("crdtsync.hub")

KEYS_AT_ONCE = 500
WITHDRAWN_MAX = 50_000  # keys of one entity in one step
RETRY_SECONDS = 30.0
CLOCK_MARGIN = 3600.0  # s, since another node may have dated an erasure
CANNOT_FIND_ROWS = (
    "It has old rows that the hub cannot match with records. Drop it, or rename it and delete the rows of people "
    "without consent yourself."
)


def row_key_of(config: HubConfig, store: State, flow: Flow) -> RowKey | None:
    """Return how a record's rows are found in a flow's present table, if that is possible without the flow."""
    outlines = outlines_for(config, store, flow)
    if not is_database(config, flow.system):  # a lake's rows have the hub's keys
        return RowKey([], mode=flow.options.mode, outlines=outlines)
    columns, tables = (
        [path if path == ROW else column_of(path) for path in flow.key_paths],
        id_columns(config, flow.system),
    )
    own = tables.get(flow.resource)
    if own and not own.typed.keys().isdisjoint(columns):
        return None
    entities = {**own.references, own.id: flow.entity} if own else {}
    local_ids = {
        column: LocalIds(table.flow.first_resource, origins_of(config, store, entities[column]).first == flow.system)
        for column in columns
        for table in tables.values()
        if table.id and table.flow.entity == entities.get(column)
    }
    key = RowKey(columns, local_ids, outlines=outlines)
    if not flow.is_keyless:
        return key
    return replace(
        key,
        named_by=flow.map or _naming_columns(config, store, flow),
        types={name: each.type for name, each in flow.fields.items()},
        personal=[name for name, each in flow.fields.items() if each.pii],
    )


def _naming_columns(config: HubConfig, store: State, flow: Flow) -> dict[str, str]:
    """Return them as a flow's `map`.  A saved table does not show which columns were computed, or a person's own."""
    known, reader = Known.load(store, flow), config.model_of(flow)
    names = {*known.copied, *(known.columns if flow.inbound else ())}
    for each in filter(None, (flow, reader)):
        if model := load_model(store, each.system, each.resource):
            names -= {each.first_name(column.name) for column in model.table.columns if column.computed}
    return {name: json.dumps(flow.column_for(name), ensure_ascii=False) for name in sorted(names)}


class RetainedTables:
    """Lists the retained tables of one system.  While it has none, no method reads anything."""

    def __init__(self, pipeline: Pipeline, worker: Worker, system: str) -> None:
        self._pipeline, self._store, self._worker, self._system = pipeline, pipeline.state, worker, system
        self._tables = {each.name: each for each in retained.load(self._store, system)}
        self._retry_at: dict[str, float] = {}  # by name
        self._old_records: dict[str, OldRecords | None] = {}  # likewise

    def __contains__(self, name: str) -> bool:
        return name in self._tables

    def add(self, name: str, entity: str, key: RowKey | None) -> None:
        """Call it before each attempt to fill the table."""
        self._old_records.pop(name, None)
        self._put(RetainedTable(name, entity, key))

    def remove(self, name: str) -> None:
        if self._tables.pop(name, None):
            self._save()

    def remove_outdated(self, catalogue: Catalogue) -> None:
        """Take those off the list that a person has dropped, or that have a flow again."""
        used = {flow.resource for flow in self._pipeline.config.whole.flows_of(self._system)} if self._tables else ()
        for name in [name for name in self._tables if name in used or catalogue.table(name) is None]:
            self.remove(name)

    def _put(self, table: RetainedTable) -> None:
        if self._tables.get(table.name) != table:
            self._tables[table.name] = table
            self._save()

    def _save(self) -> None:
        retained.save(self._store, self._system, list(self._tables.values()))
        self._store.node.sync()

    def warnings(self) -> list[str]:
        reasons = {name: table.error for name, table in self._tables.items() if table.error}
        unmatched = [name for name, table in self._tables.items() if table.key is None]
        if unmatched and any(flow.purpose for flow in self._pipeline.config.flows_of(self._system)):
            reasons |= dict.fromkeys(unmatched, CANNOT_FIND_ROWS)
        return [
            f"The hub cannot erase a forgotten or withheld record in the table {name} of {self._system}. {reason}"
            for name, reason in reasons.items()
        ]

    def _discard(self) -> bool:
        """Drop the tables that a person has discarded, and return whether there were any."""
        if not (names := retained.discarded(self._store, self._system)):
            return False
        catalogue = self._worker.connector.catalogue()
        self.remove_outdated(catalogue)
        for name in filter(self.__contains__, names):
            try:
                alterations_of(catalogue).drop_table(name)
            except SchemaRefused as error:
                retained.refuse_discard(self._store, self._system, name, str(error))
            else:
                log.info("%s: discarded the table %s", self._system, name)
                self.remove(name)
        catalogue.forget()
        return True

    # -- erasing

    def erase_forgotten(self) -> bool:
        """Returns whether it has tried a table.  One that fails holds up no flow, and is tried again."""
        if self._tables and self._discard():
            return True
        for table in list(self._tables.values()):
            self._follow_owners(table)
        now = self._pipeline.clock.monotonic()
        resting = [each for each in self._tables.values() if now < self._retry_at.get(each.name, now)]
        due = [each for each in self._tables.values() if each.key and each not in resting]
        # Their keys stay until a failing table has lost them, so the other tables would search for them at every step.
        later = {name for each in resting for name in each.deciding}
        deciding = {name for each in due for name in each.deciding}
        withdrawn = {name: [] if name in later else self._withdrawn_keys(name) for name in deciding}
        due = [each for each in due if each.is_due(self._store) or any(map(withdrawn.get, each.deciding))]
        if not due or all(self._store.is_paused(flow.name) for flow in self._pipeline.config.flows_of(self._system)):
            return False
        for table in due:
            until = self._store.rows.get(state.ERASED + table.entity)
            try:
                forgotten = self._forgotten_keys(table) if until != table.erased_until else ()
                self._erase(table, chain(forgotten, self._without_consent(table, withdrawn)))
            except Unavailable as error:
                self._worker.disconnect()
                self._retry_at[table.name] = now + RETRY_SECONDS
                self._put(replace(table, error=self._worker.message_for(error)))
            else:
                self._put(replace(table, erased_until=until, error=""))
        failed = {name for each in self._tables.values() if each.error for name in each.deciding}
        for entity in withdrawn.keys() - failed:
            prefix = retained.withdrawn_prefix(self._system, entity)
            self._store.rows.delete_all([prefix + key for key in withdrawn[entity]])
        return True

    def _withdrawn_keys(self, entity: str) -> list[str]:
        prefix = retained.withdrawn_prefix(self._system, entity)
        return [name.removeprefix(prefix) for name in islice(self._store.bucket.keys(prefix), WITHDRAWN_MAX)]

    def _without_consent(self, table: RetainedTable, withdrawn: dict[str, list[str]]) -> Iterator[str]:
        """Yield the keys of the table's records that go with the `withdrawn` ones."""
        yield from self._with_former_keys(table.entity, withdrawn[table.entity])
        if old := self._old_records_of(table):
            yield from old.without_consent(withdrawn, self._is_withheld)

    def _old_records_of(self, table: RetainedTable) -> OldRecords | None:
        """None while the table's entity goes on."""
        if table.name not in self._old_records:
            config, key = self._pipeline.config, table.key
            has_ended = key is not None and table.entity not in config.whole.entities
            old = OldRecords(config, self._store, table.entity, key.outlines) if key and has_ended else None
            self._old_records[table.name] = old
        return self._old_records[table.name]

    def _screens(self, entity: str) -> list[tuple[Flow, Screen]]:
        """Return the entity's flows into the system that need consent."""
        flows = (flow for flow in self._pipeline.config.flows_about(entity) if flow.system == self._system)
        screens = ((flow, Screen.of(self._store, self._pipeline.routes[flow.name])) for flow in flows)
        return [(flow, screen) for flow, screen in screens if screen and flow.table_like and "consent" in screen.topics]

    def _is_withheld(self, entity: str, key: str) -> bool:
        return any(screen.present_verdict(key).level == Level.RECORD for _, screen in self._screens(entity))

    def _follow_owners(self, table: RetainedTable) -> None:
        """A consent can have been withdrawn while the table waited for its migration, when nobody noted that."""
        owners = old.owners if (old := self._old_records_of(table)) else []
        self._put(table := replace(table, owners=owners))
        for owner in (name for name in owners if name not in table.screened):
            screens = self._screens(owner)
            if all(has_had_first_copy(self._store, flow) for flow, _ in screens):
                for flow, screen in screens:
                    retained.note_withdrawn(self._store, self._system, owner, self._withheld_keys(flow, screen))
                self._put(table := replace(table, screened=[*table.screened, owner]))

    def _withheld_keys(self, flow: Flow, screen: Screen) -> Iterator[str]:
        """Yield none if nobody has consent, which suggests a slip, and none whose removal the gate has held."""
        if any(level < Level.UNREAD for _, level in self._levels(flow.entity, screen)):
            withheld = (key for key, level in self._levels(flow.entity, screen) if level == Level.RECORD)
            for keys in chunks(withheld, KEYS_AT_ONCE):
                held = Claims(self._store, flow).of(keys)
                yield from (key for key in keys if key not in held)

    def _levels(self, entity: str, screen: Screen) -> Iterator[tuple[str, Level]]:
        """Yield how much is withheld of each record that exists."""
        for key, row in self._merged_rows(entity):
            if (record := read_published(row)).exists:
                yield key, screen.verdict(key, record.values).level

    def _merged_rows(self, entity: str) -> Iterator[tuple[str, bytes]]:
        prefix = state.merged_prefix(entity)
        for row in self._store.bucket.items(prefix):
            if self._worker.stopping:
                raise Unavailable("The hub is stopping.")
            yield row.key[len(prefix) :], row.value

    def _erase(self, table: RetainedTable, all_keys: Iterable[str]) -> None:
        assert table.key is not None
        if self._worker.connector.catalogue().table(table.name) is None:
            return
        flow = self._flow_for(table, table.key)
        for keys in chunks(all_keys, KEYS_AT_ONCE):
            rows = self._key_data(table.key, keys)
            writes = [Write(key, data, {}, {}, deleted=True, erase=True) for key, data in rows.items()]
            for result in self._worker.connector.write(flow, writes) if writes else ():
                if result.status == "rejected":
                    raise Unavailable(result.reason)

    def _flow_for(self, table: RetainedTable, key: RowKey) -> Flow:
        options = connector_class(self._pipeline.config.systems[self._system].type).Options
        return Flow(
            self._system,
            table.entity,
            "out",
            name=f"{self._system}.{table.name}",
            resource=table.name,
            key=[name if name == ROW else json.dumps(name, ensure_ascii=False) for name in key.columns],
            map=key.named_by,
            fields={name: replace(Field(), type=type, pii=name in key.personal) for name, type in key.types.items()},
            options=options(**{"mode": key.mode} if key.mode else {}),
            pii=True,  # so that an error quotes no value
        )

    def _forgotten_keys(self, table: RetainedTable) -> Iterator[str]:
        """Yield those since the table's last erasure, with their records' former keys unless others have them now."""
        since = (table.erased_until or 0) - CLOCK_MARGIN
        for key, row in self._merged_rows(table.entity):
            if read_published(row).erased and (read_merged(row).deleted_at or 0) >= since:
                yield from self._unused_keys(table.entity, key)

    def _with_former_keys(self, entity: str, keys: Sequence[str]) -> Iterator[str]:
        for key in keys:
            yield from {key, *self._unused_keys(entity, key)}

    def _unused_keys(self, entity: str, key: str) -> list[str]:
        """Return the keys that a record has had, and that none has now."""
        keys = [span.key for span in self._pipeline.change_log.spans(entity, key)]
        records = load_published(self._store, entity, keys)
        return [each for each, record in zip(keys, records, strict=True) if not record.exists]

    def _key_data(self, row_key: RowKey, keys: Sequence[str]) -> dict[str, dict[str, Any]]:
        """Return the values of the key's columns, for those of the hub's keys that the table can have."""
        if not (columns := row_key.columns):
            return {key: {} for key in keys}
        parts = {key: split_key(key, len(columns)) for key in keys}
        rows = {key: dict(zip(columns, some, strict=True)) for key, some in parts.items() if len(some) == len(columns)}
        for column, local in row_key.local_ids.items():
            ids: dict[str, Any] = self._ids(local, {row[column] for row in rows.values()} - {NULL_PART})
            ids[NULL_PART] = None  # only a row without a key can have it
            rows = {key: row | {column: ids[row[column]]} for key, row in rows.items() if row[column] in ids}
        return rows

    def _ids(self, local: LocalIds, keys: set[str]) -> dict[str, str]:
        """Return the system's ids, by the hub's keys.  A pair outlasts its row, and also its table."""
        with closing(known_connector(self._pipeline.config, self._system, self._store)) as connector:
            assert isinstance(connector, NumbersRows)
            db = connector.numbering()
            pair_table = PairTable(db, self._system)
            if not pair_table.exists() or pair_table.mark(local.table, SET_UP) is None:
                return {key: key for key in keys}  # its column holds the hub's keys
            flow = Flow(self._system, "", "out", resource=local.table)
            ids, _ = Pairs(db, pair_table, flow, "", Spelling(self._system, local.is_plain)).ids(keys)
            return {key: str(id) for key, id in ids.items()}
