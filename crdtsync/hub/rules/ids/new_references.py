"""Notes the columns that have been copied as numbers, and are references to local ids from now on.

Such a number is right in the database that it came from, and may name another row elsewhere.  So each database is read
again, and only the value of the one that it came from counts; see `stages/inbound/remapping.py`.
"""

from __future__ import annotations

import msgspec

from crdtsync.hub.config.ids import holds_rows, is_local
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

UNTRANSLATED = state.ROOT + "untranslated/"  # + digest of entity and link: the fields whose known values are numbers


def note_new_references(config: HubConfig, store: State) -> None:
    """Call it before the file is published.  An entity that switches to local ids keeps its keys, and needs nothing."""
    before = store.rows.get(state.CONFIG, {"entities": {}})["entities"]
    for name, entity in config.entities.items():
        new = [
            field
            for field, parent in entity.foreign_keys.items()
            if name in before and field not in before[name].get("foreign_keys", {})
            if is_local(config, parent) and (parent not in before or before[parent].get("ids") == "local")
        ]
        loose = before.get(name, {}).get("loose_keys", {})
        typed = (item for item in entity.loose_keys.items() if item[1].type_column and name in before)
        new += [field for field, key in typed if loose.get(field) != msgspec.to_builtins(key)]
        for flow in config.flows_about(name) if new else ():
            if flow.inbound and flow.backfill and holds_rows(config, flow):
                store.rows.put(_row_key(flow), sorted({*new, *store.rows.get(_row_key(flow), ())}))


def untranslated_fields(store: State, flow: Flow) -> set[str]:
    return set(store.rows.get(_row_key(flow), ()))


def read_again(store: State, flow: Flow) -> None:
    """Call it once the flow's links no longer rely on those fields."""
    with store.bucket.batch():
        store.rows.delete(state.BACKFILLS + flow.name)
        store.rows.delete(_row_key(flow))


def _row_key(flow: Flow) -> str:
    return UNTRANSLATED + state.digest(flow.entity, flow.link)
