"""Chooses the ids that a database's own rows get in the databases with equal ids, which it is not one of.

Each of their nodes would otherwise draw an id for a new row before it has heard of the other's.  So the node that reads
the row takes one from a range or a series that is set aside for this, and stores it ahead of the row; see
`equal_ids.py`.
"""

from __future__ import annotations

import threading

from msgspec.structs import replace

from crdtsync.hub.config.ids import IdColumns, column_of, equal_tables, translated_systems
from crdtsync.hub.connector import Event
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.rules.ids import columns, origins
from crdtsync.hub.rules.ids.equal_ids import drawn_prefix
from crdtsync.hub.rules.ids.interleaving import stored as series_in_state
from crdtsync.hub.rules.ids.ranges.allotter import needs_range_for_rows, rows_name, unused_spare
from crdtsync.hub.rules.ids.ranges.claims import Claims
from crdtsync.hub.rules.ids.ranges.counters import label_of
from crdtsync.hub.rules.ids.ranges.division import MOVE_AT, Division
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

_assigning = threading.Lock()


def assigns_ids(config: HubConfig, system: str) -> bool:
    return needs_range_for_rows(config, system) or system in translated_systems(config)


def assign_ids(config: HubConfig, store: State, table: IdColumns, events: list[Event]) -> None:
    """Take events that have the hub's keys.  A row that gets no id here gets one where it is written."""
    flow, prefix = table.flow, drawn_prefix(table.flow.entity)
    rows = [each for each in events if each.resource == flow.resource and not (each.own or each.deleted)]
    own = (key for key in columns.values_of(rows, table.id) if str(key).startswith(f"{flow.system}-"))
    keys = list(dict.fromkeys(own))
    with _assigning:
        new = [key for key, row in zip(keys, store.rows.packed(prefix, keys), strict=True) if row is None]
        for some in chunks(zip(new, _take(config, store, table, len(new)) if new else (), strict=False)):
            store.rows.put_packed({prefix + key: codec.pack(id) for key, id in some})


def _take(config: HubConfig, store: State, table: IdColumns, count: int) -> range:
    is_interleaved = any(system.ids == "interleaved" for system in config.whole.systems.values())
    return (_take_from_series if is_interleaved else _take_from_range)(config, store, table, count)


def _take_from_series(config: HubConfig, store: State, table: IdColumns, count: int) -> range:
    """It begins above the first system's ids, since the rows from before the interleaving have ids of every series."""
    entity, system = table.flow.entity, table.flow.system
    if (series := series_in_state.claim(config.whole, store, system)) is None:
        return range(0)
    key = f"{state.IDS}{entity}/assigned/{system}"
    first = series.at_or_after(max(store.rows.get(key, 0), origins.highest_id(store, entity)) + 1)
    ids = range(first, first + count * series.step, series.step)
    store.rows.put(key, ids[-1])
    return ids


def _take_from_range(config: HubConfig, store: State, table: IdColumns, count: int) -> range:
    entity, name, stored = table.flow.entity, rows_name(table.flow.system), Claims(store)
    labels = sorted({label_of(entity, column_of(flow.key_paths[0])) for flow in equal_tables(config, entity)})
    if (claim := (claims := stored.of(labels)).get(name)) is None:
        return range(0)
    division = Division(0, claims, config.whole.systems)
    if claim.reached + count > division.span(claim).at(MOVE_AT) and (spare := unused_spare(claims, name)):
        claim = replace(spare, former=(*claim.former, (claim.base, claim.reached)))
    ids = range(claim.reached + 1, division.span(claim).end + 1)[:count]
    stored.put(labels, name, replace(claim, reached=claim.reached + len(ids)))
    return ids
