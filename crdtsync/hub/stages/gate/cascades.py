"""Counts the rows that the foreign keys of a system would delete or change if records were deleted there."""

from __future__ import annotations

import contextvars
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress

from crdtsync.hub.config.ids import field_of
from crdtsync.hub.config.reach import reaches
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Connector, Unavailable, Write
from crdtsync.hub.connectors import connector_class
from crdtsync.hub.connectors.sql import key_columns
from crdtsync.hub.kit.catalogue import ForeignKey
from crdtsync.hub.kit.effects import Effect
from crdtsync.hub.kit.spelling import split_key
from crdtsync.hub.kit.whole_rows import WholeRow
from crdtsync.hub.mapping.pages import Invalid, chunks
from crdtsync.hub.rules.descriptions.description import Description
from crdtsync.hub.rules.identity.checks import require_known
from crdtsync.hub.rules.ids.apis import records_of
from crdtsync.hub.rules.ids.connecting import connect
from crdtsync.hub.rules.migrations.lost_keys import CASCADE, REFUSING
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store.state import State

KEYS_AT_ONCE = 500


def rows_to_delete(connector: Connector, route: Route, keys: Iterable[str]) -> Iterator[tuple[str, WholeRow]]:
    """Those of the records that a flow's system has, with their cascades.  Raises NotImplementedError."""
    for some in chunks(keys, KEYS_AT_ONCE):
        writes = []
        for key in some:
            with suppress(Invalid):
                writes.append(Write(key, route.mapper.key_data(key), {}, {}, deleted=True))
        rows = zip(writes, connector.look_up(route.flow, writes), strict=True)
        yield from ((write.key, row) for write, row in rows if row is not None)


def effects_of(system: str, rows: Iterable[tuple[str, WholeRow]], own: Effect | None = None) -> list[Effect]:
    """One for each table that the cascades reach.  The rows themselves are added to `own`."""
    effects: dict[str, Effect] = {}
    for key, row in rows:
        if own is not None:
            own.add(key)
        for table, number in row.cascade.items():
            effect = effects.setdefault(table, Effect(system, table, "delete", is_cascade=True))
            effect.add(f"{key}: {number:,} of them", number)
    return list(effects.values())


def in_other_systems(
    config: HubConfig, store: State, routes: Iterable[Route], source: Route, keys: list[str]
) -> list[Effect]:
    """What would cascade if a source's records were deleted everywhere.  Raises Unavailable."""
    effects: list[Effect] = []
    for route in routes:
        flow, kind = route.flow, connector_class(config.systems[route.flow.system].type)
        is_reached = flow.outbound and flow.deletes and flow.deliver == "state" and not flow.dry_run
        if not is_reached or flow.entity != source.flow.entity or route.link_prefix == source.link_prefix:
            continue
        if kind.catalogue is Connector.catalogue:  # only a database has foreign keys
            continue
        if not reaches(config, flow.system, store):
            effects += _estimated(config, store, route, keys)
            continue
        try:
            # In a context of its own, since this task's term is not for that system.
            with closing(contextvars.Context().run(connect, config, flow.system, store)) as connector:
                require_known(store, connector)
                effects += effects_of(flow.system, rows_to_delete(connector, route, keys))
        except NotImplementedError:
            continue
        except Unavailable as error:
            raise Unavailable(
                f"Records are gone from {source.flow.system}, and what their deletion would take along in "
                f"{flow.system} cannot be counted now. {error}"
            ) from None
    return effects


def _estimated(config: HubConfig, store: State, route: Route, keys: list[str]) -> Iterator[Effect]:
    """Count the cascades in another node's database by its foreign keys, and by the records of its child tables.

    A table that has no flow may have any number of such rows, so it counts as more than the flow may delete unasked.
    """
    system, description = route.flow.system, Description(config, store, route.flow.system)
    tables = description.tables()
    flows = {table.name: flow for flow in config.flows_of(system) if (table := description.table(flow.resource))}
    first = description.table(route.flow.resource)
    pending, seen = [(first.name, set(keys))] if first and keys else [], defaultdict[str, set[str]](set)
    while pending:
        parent, gone = pending.pop()
        references = ((table.name, key) for table in tables for key in table.foreign_keys if key.table == parent)
        for child, key in (each for each in references if each[1].on_delete not in REFUSING):
            found = _referring(config, store, flows.get(child), key, flows[parent], gone)
            if found is None:
                example = f"The number is a guess, since only the node of {system} can count these rows."
                yield Effect(system, child, "delete", route.flow.deletes_max + 1, [example], is_cascade=True)
            elif new := found - seen[child]:
                seen[child] |= new
                pending += [(child, new)] if key.on_delete == CASCADE else []
    yield from (Effect(system, name, "delete", len(rows), is_cascade=True) for name, rows in seen.items() if rows)


def _referring(
    config: HubConfig, store: State, child: Flow | None, key: ForeignKey, parent: Flow, gone: set[str]
) -> set[str] | None:
    """Return the keys of the records that refer to those that are gone, or None if the records cannot tell."""
    if child is None or len(key.columns) > 1 or list(key.referenced) != key_columns(parent):
        return None
    (column,), own = key.columns, key_columns(child)
    if not (field := field_of(child, column)):
        return None
    records = records_of(config, store, child)
    if column in own and len(own) > 1:
        return {name for name, _ in records if split_key(name, len(own))[own.index(column)] in gone}
    return {name for name, values in records if (name if column in own else str(values.get(field))) in gone}
