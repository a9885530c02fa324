"""Makes room at the office for the ids of the rows that a site brings, if the two are to have equal ids.

Those rows were numbered without regard to the office.  So its counter moves past them before the site starts.  The rows
whose ids it had not reached keep them everywhere, and none of its later rows finds its id taken at the site.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing
from typing import NamedTuple

from crdtsync.hub.config.ids import equal_tables, is_local
from crdtsync.hub.config.reach import reaches
from crdtsync.hub.connectors.numbering import Numbering, NumbersRows
from crdtsync.hub.kit.catalogue import Column
from crdtsync.hub.rules.identity.checks import known_connector
from crdtsync.hub.rules.ids import origins
from crdtsync.hub.rules.ids.original_ids import id_max
from crdtsync.hub.rules.ids.ranges.division import INTEGER_MAX
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.sites import Site
from crdtsync.hub.store.state import State


class Brought(NamedTuple):
    """Describes the ids of one table of a site when it joined.  It is stored as a list."""

    source: str  # the office's system that has made room
    used: int  # the ids up to this one may name other rows there
    highest: int  # the source has left out the ids after `used` up to this one


def highest_brought(db: Numbering, flow: Flow, column: Column) -> int:
    """Return the highest id in a site's table.  One that would use up much of the office's range does not count."""
    id, limit = db.quote(column.name), min(id_max(column), INTEGER_MAX) // 4
    ((highest,),) = db.query(f"SELECT max({id}) FROM {db.table(flow.resource)} WHERE {id} <= {limit}")
    return max(int(highest or 0), 0)


def make_room(config: HubConfig, store: State, site: Site, highest_ids: Mapping[str, int]) -> None:
    """Take the results of `highest_brought` by entity.  `config` has the site.  Raises Unavailable."""
    if not (config.systems[site.system].ids and reaches(config, site.source, store)):
        return
    with closing(known_connector(config, site.source, store)) as connector:
        assert isinstance(connector, NumbersRows)
        for entity, highest in highest_ids.items():
            if not (highest and is_local(config, entity)) or site.system in load(store, entity):
                continue
            for flow in (each for each in equal_tables(config, entity) if each.system == site.source and each.outbound):
                used = min(connector.numbering().reserve(flow, highest), highest)
                store.rows.put(_prefix(entity) + site.system, [site.source, used, highest])
                origins.note_highest_id(store, entity, highest)


def load(store: State, entity: str) -> dict[str, Brought]:
    """Return them by the site's system."""
    return {system: Brought(*row) for system, row in store.rows.items(_prefix(entity))}


def _prefix(entity: str) -> str:
    return f"{state.IDS}{entity}/brought/"
