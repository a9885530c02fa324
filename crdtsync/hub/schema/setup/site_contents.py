"""Describes a site's database to the office before the site joins, and compares that with the office's own.

The description has no value of any row.  It has digests of those values that tell one row from the others.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterator, Sequence
from itertools import islice
from typing import Any, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from crdtsync.hub.config.ids import column_of, field_of
from crdtsync.hub.config.renames import naming_of
from crdtsync.hub.config.routes import link_name
from crdtsync.hub.connector import Connector
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.numbering import NumbersRows
from crdtsync.hub.connectors.sequences import HasSequences
from crdtsync.hub.connectors.series import ServerSeries
from crdtsync.hub.kit.catalogue import Column, TableDefinition
from crdtsync.hub.kit.identities import Identity
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.records.stored import load_published, read_link, read_record
from crdtsync.hub.relay.audiences import Audiences
from crdtsync.hub.rules.ids.brought_ids import highest_brought
from crdtsync.hub.rules.ids.recorded import record_keys
from crdtsync.hub.spec import Flow, HubConfig, Naming
from crdtsync.hub.store import state
from crdtsync.hub.store.pii import Cipher
from crdtsync.hub.store.state import State

# The description has to fit into one message, and the office has to answer within seconds.
TABLES_MAX = 2000
ROWS_MAX = 1000  # of each table, from its start.  The oldest rows are the most likely to be the office's too
DIGESTS_MAX = 50_000
RECORDS_MAX = 200_000  # that the office reads, of all tables
KEY = ""  # stands for a record's key among its fields


class SiteColumn(NamedTuple):
    name: str
    kind: str
    is_required: bool  # an insert has to give it a value


class SiteTable(Struct, array_like=True):
    columns: list[SiteColumn]
    digests: set[str] = set()  # of its telling values


class Contents(Struct):
    """What a site has found in its database."""

    identity: Identity | None = None
    has_rows: bool = False  # in any table that the office shares
    has_own_rows: bool = False  # in a two-way table, so they would reach the other sites
    deliveries: dict[str, list[int]] = {}  # the last numbers of each hub that has written to it both ways
    tables: dict[str, SiteTable] = {}  # those that exist, by entity
    highest_ids: dict[str, int] = {}  # by entity, of the two-way tables that have rows with generated local ids


def read_contents(connector: Connector, flows: Sequence[Flow], namings: Sequence[Naming]) -> Contents:
    """`flows` are those of the site's system, with the `namings` applied.  Raises Unavailable."""
    if not (present := {table.name: table for table in connector.catalogue().tables()}):
        return Contents()
    identity, digests = connector.identity(), 0
    numbers = ((mark.hub, connector.delivery_numbers().read(mark.hub)) for mark in identity.marks)
    found = Contents(identity, deliveries={hub: list(last.values()) for hub, last in numbers if last})
    for flow in _with_tables(flows, namings, present):
        table = present[flow.resource]
        has_rows = _has_rows(connector, flow)
        found.has_rows |= has_rows
        found.has_own_rows |= has_rows and flow.inbound
        if len(found.tables) < TABLES_MAX or flow.entity in found.tables:
            columns = [SiteColumn(each.name, each.kind, _is_required(each)) for each in table.columns]
            described = found.tables.setdefault(flow.entity, SiteTable(columns))
            if has_rows and flow.inbound and not any(sql.missing_columns(flow, [each.name for each in columns])):
                described.digests = set(islice(_telling_digests(connector, flow, table), DIGESTS_MAX - digests))
                digests += len(described.digests)
                found.highest_ids |= _highest_id(connector, flow, table)
    return found


def _highest_id(connector: Connector, flow: Flow, table: TableDefinition) -> dict[str, int]:
    assert isinstance(connector, NumbersRows)
    column = table.column(column_of(flow.key_paths[0])) if flow.has_local_ids else None
    if column is None or not (column.generated and column.kind == "integer"):
        return {}
    return {flow.entity: highest_brought(connector.numbering(), flow, column)}


def has_series(connector: Connector) -> bool:
    """Return whether the database is on a MySQL server that leaves ids for other databases.  Raises Unavailable."""
    if not isinstance(catalogue := connector.catalogue(), HasSequences):
        return False
    return isinstance(server := catalogue.sequences(), ServerSeries) and server.series().leaves_room


def _with_tables(flows: Sequence[Flow], namings: Sequence[Naming], present: Container[str]) -> Iterator[Flow]:
    """Yield the flows whose tables exist.  The database may have missed the office's last renames."""
    for flow in flows:
        naming = naming_of(flow, namings) or Naming.of(flow)
        for name in islice((each for each in reversed(naming.resources) if each in present), 1):
            yield replace(flow, resource=name)


def _has_rows(connector: Connector, flow: Flow) -> bool:
    """It also answers for a table that lacks the flow's columns.  One that the role may only write counts as empty."""
    try:
        return connector.count(replace(flow, key=[], map={}), 1) > 0
    except NotImplementedError:
        return False


def _is_required(column: Column) -> bool:
    return not (column.nullable or column.has_default or column.default or column.generated or column.computed)


def _telling_digests(connector: Connector, flow: Flow, table: TableDefinition) -> Iterator[str]:
    """Yield the digests of the texts that occur once in their column, unlike a country or an order's state.

    In a table without texts or parents, only the key says what a row is about.
    """
    key = [column_of(path) for path in flow.key_paths]
    columns = [each.name for each in table.columns if each.kind in ("text", "uuid")]
    columns = columns or (key if len(key) == 1 and not table.foreign_keys else [])
    fields = {name: KEY if [name] == key else field_of(flow, name) for name in columns if field_of(flow, name)}
    pages = connector.scan(replace(flow, direction="out", own_keys=None), None)  # such a flow waits for no log
    rows = [event.data for event in islice((each for page in pages for each in page.events), ROWS_MAX)]
    for column, field in fields.items():
        counts = Counter(_digest(field, row[column]) for row in rows if row.get(column) not in (None, ""))
        yield from (digest for digest, count in counts.items() if count == 1)


def _digest(field: str, value: Any) -> str:
    return state.short_digest(f"{field}={str(value).strip().casefold()}")


def misfits(flow: Flow, model: TableDefinition, table: SiteTable) -> Iterator[str]:
    """Yield a sentence for each reason why rows could not pass between a site's table and the office's `model`."""
    ours = {column.name.casefold(): column for column in model.columns}
    theirs = {column.name.casefold(): column for column in table.columns}
    for name, column in ours.items():
        if column.computed or not field_of(flow, column.name):
            continue
        if name not in theirs:
            yield f"{flow.resource} lacks the column {column.name}."
        elif {column.kind, theirs[name].kind} == {"integer", "text"}:
            yield f"{flow.resource}.{column.name} is {theirs[name].kind} here, and {column.kind} at the office."
    for own in (each for name, each in theirs.items() if each.is_required and name not in ours):
        yield f"{flow.resource}.{own.name} needs a value, but the office has no such column."


def tables_with_links(store: State, flows: Sequence[Flow]) -> list[str]:
    """Return the tables that these flows read, and in which their system has a row as far as the hub knows."""
    return sorted({flow.resource for flow in flows if flow.inbound and _has_linked_row(store, flow)})


def _has_linked_row(store: State, flow: Flow) -> bool:
    records, links = state.merged_prefix(flow.entity), state.link_prefix(flow.entity, link_name(flow))
    for keys in record_keys(store, records):
        for record, own in zip(store.rows.packed(records, keys), store.rows.packed(links, keys), strict=True):
            merged, held = read_record(record)
            found = [held.get(link_name(flow)), None if own is None else read_link(own, merged)]
            if merged.exists and any(link is not None and link.exists for link in found):
                return True
    return False


def unrelated_entities(config: HubConfig, store: State, contents: Contents) -> list[str]:
    """Return the entities that have rows at both places, unless any of them has a telling value in common.

    An entity with more records than the office can read in time proves nothing.
    """
    unrelated, unread = [], RECORDS_MAX
    for entity, table in sorted(contents.tables.items(), key=lambda item: len(item[1].digests)):
        count = 0
        for _, digests in islice(_digests_of_records(config, store, entity), unread) if table.digests else ():
            if not table.digests.isdisjoint(digests):
                return []
            count += 1
        unrelated += [entity] if 0 < count < unread else []
        unread -= count
    return sorted(unrelated)


def foreign_entities(config: HubConfig, store: State, system: str, contents: Contents) -> list[str]:
    """Return the entities in which the database has a telling value that only records outside its subset have."""
    audiences, found = Audiences(store), []
    audiences.configure(config, [system])
    while audiences.read_on() is not None:
        pass
    for entity, table in sorted(contents.tables.items()):
        if (rule := audiences.rules(system).get(entity)) is not None and rule.is_divided and table.digests:
            inside, outside = set[str](), set[str]()
            for key, digests in islice(_digests_of_records(config, store, entity), RECORDS_MAX):
                if common := table.digests.intersection(digests):
                    (inside if audiences.has(system, entity, key) else outside).update(common)
            found += [entity] if outside - inside else []
    return found


def _digests_of_records(config: HubConfig, store: State, entity: str) -> Iterator[tuple[str, list[str]]]:
    fields = Fields(config.entities[entity], Cipher.of(config), store)
    for keys in record_keys(store, state.merged_prefix(entity)):
        for key, record in zip(keys, load_published(store, entity, keys), strict=True):
            if record.exists:
                values = fields.unseal(record.values) | {KEY: key}
                yield key, [_digest(field, value) for field, value in values.items()]
