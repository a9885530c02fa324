"""What the hub's state says about an entity with local ids.  It is set once, so the order of the flows may change."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import NamedTuple

from crdtsync.errors import ConfigError
from crdtsync.hub.config.ids import IdColumns
from crdtsync.hub.connectors import connector_class
from crdtsync.hub.mapping.pages import chunks
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.extension import extension_of
from crdtsync.hub.rules.ids.keys import as_id
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.inventory import decisions
from crdtsync.hub.store.links.edit import EXISTS
from crdtsync.hub.store.state import State

PAGE = 1000


class Origins(NamedTuple):
    first: str  # the system whose ids are the plain keys
    shared: list[str]  # the systems that had the records before, under shared keys


def origins_of(config: HubConfig, store: State, entity: str) -> Origins:
    if (stored := store.rows.get(state.IDS + entity)) is not None:
        return Origins(*stored)
    flows = _flows_of(config, entity, has_own_ids=False)
    readers = [flow.system for flow in flows if flow.inbound]
    holders = decisions.load(store, entity).holders.values() if _has_records(store, entity) else ()
    shared = list(dict.fromkeys(holder.system for holder in holders if holder.had_shared_keys))
    # Only a system that the hub has always read is sure to have no row of its own under a record's key.
    doubtful = {holder.system for holder in holders if holder.copy is not None or not holder.is_read}
    return Origins(min(readers, key=lambda name: (name not in shared, name in doubtful), default=""), shared)


def _flows_of(config: HubConfig, entity: str, *, has_own_ids: bool) -> list[Flow]:
    return [flow for flow in config.flows_about(entity) if _has_own_ids(config, flow) == has_own_ids]


def _has_own_ids(config: HubConfig, flow: Flow) -> bool:
    connector = connector_class(config.systems[flow.system].type)
    return extension_of(config).traits(config, [flow])[flow.name].has_own_ids or connector.has_own_ids(flow)


def _has_records(store: State, entity: str) -> bool:
    return next(iter(store.bucket.keys(state.merged_prefix(entity))), None) is not None


def set_up_prefix(entity: str) -> str:
    """Return the prefix of the rows that say which of an entity's tables have a mark in their pair tables."""
    return f"{state.IDS}{entity}/set-up/"


def set_up_key(flow: Flow) -> str:
    return set_up_prefix(flow.entity) + state.digest(flow.link)[:8]


def _has_pairs(store: State, entity: str) -> bool:
    return next(iter(store.bucket.keys(set_up_prefix(entity))), None) is not None


def store_origins(config: HubConfig, store: State) -> None:
    """Call it before the file is published.  Raises the errors of `check_origins`, and then stores nothing."""
    check_origins(config, store)
    for name, entity in config.entities.items():
        if entity.ids == "local" and store.rows.get(state.IDS + name) is None:
            store.rows.put(state.IDS + name, list(origins_of(config, store, name)))
        elif entity.ids != "local" and store.rows.get(state.IDS + name) is not None:  # they were never used
            store.rows.delete(state.IDS + name)


def check_origins(config: HubConfig, store: State) -> None:
    """Raises ConfigError for an entity whose records cannot follow its `ids`.  It writes nothing."""
    for name, entity in config.entities.items():
        is_stored = store.rows.get(state.IDS + name) is not None
        if entity.ids == "local" and not is_stored:
            origins = origins_of(config, store, name)
            numbering = {flow.system for flow in _flows_of(config, name, has_own_ids=True)}
            if shops := [system for system in origins.shared if system in numbering]:
                raise ConfigError(
                    f"{config.where('entities', name, 'ids')}: {name} has records under the ids of {shops[0]}, which "
                    "local ids would double. Give the entity another name, or keep its shared ids."
                )
        elif entity.ids != "local" and is_stored and (_has_records(store, name) or _has_pairs(store, name)):
            raise ConfigError(
                f"{config.where('entities', name, 'ids')}: {name} has had local ids, so rows with the same id can be "
                'different records. Keep ids = "local", and the `foreign_keys` that refer to it, in any direction.'
            )


def linked_ids(store: State, table: IdColumns, with_rows: Callable[[list[int]], set[int]]) -> Iterator[list[int]]:
    """Pages of the ids that a table which is read had in common with the hub, while its entity had shared keys."""
    entity, prefix = table.flow.entity, state.merged_prefix(table.flow.entity)
    link_prefix = state.link_prefix(entity, table.flow.link)
    for names in chunks(store.bucket.keys(prefix), PAGE):
        work, keys = Work(store), [key for name in names if as_id(key := name.removeprefix(prefix)) is not None]
        links = {int(record.key): work.link(record, link_prefix) for record in work.records(entity, keys)}
        certain = {id for id, link in links.items() if link.exists or link.known.get(EXISTS)}
        unanswered = [id for id, link in links.items() if link.may_exist and id not in certain]
        yield sorted(certain | with_rows(unanswered))


def highest_id(store: State, entity: str) -> int:
    """The highest id that the first system is known to have.  A first copy keeps the ids up to it."""
    return int(store.rows.get(f"{state.IDS}{entity}/highest", 0))


def note_highest_id(store: State, entity: str, id: int) -> None:
    if id > highest_id(store, entity):
        store.rows.put(f"{state.IDS}{entity}/highest", id)
