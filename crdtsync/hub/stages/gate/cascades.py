"""Counts the rows that the foreign keys of a system would delete or change if records were deleted there."""

from __future__ import annotations

import contextvars
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Connector, Unavailable, Write
from crdtsync.hub.connectors import connector_class
from crdtsync.hub.kit.effects import Effect
from crdtsync.hub.kit.whole_rows import WholeRow
from crdtsync.hub.mapping.pages import Invalid, chunks
from crdtsync.hub.rules.identity.checks import require_known
from crdtsync.hub.rules.ids.connecting import connect
from crdtsync.hub.spec import HubConfig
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
    effects = []
    for route in routes:
        flow, kind = route.flow, connector_class(config.systems[route.flow.system].type)
        is_reached = flow.outbound and flow.deletes and flow.deliver == "state" and not flow.dry_run
        if not is_reached or flow.entity != source.flow.entity or route.link_prefix == source.link_prefix:
            continue
        if kind.catalogue is Connector.catalogue:  # only a database has foreign keys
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
