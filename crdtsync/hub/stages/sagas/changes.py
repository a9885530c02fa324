"""Follows the changes of the hub file.  A run keeps the steps with which it has started, so it needs their flows."""

from __future__ import annotations

from crdtsync.errors import ConfigError
from crdtsync.hub.config.sagas import relations_of
from crdtsync.hub.kit.sentences import listed
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.stages.sagas.related import index_name
from crdtsync.hub.stages.sagas.storage import OUTLINES, RELATED, TRIGGERS, SagaRows
from crdtsync.hub.stages.sagas.triggers import load_trigger, note_trigger
from crdtsync.hub.store.state import State


def check(config: HubConfig, store: State) -> None:
    """Raises ConfigError for a file under which a run could not end.  It writes nothing."""
    for name in _own_sagas(config):
        if store.has_had(name) and store.rows.get(OUTLINES + name) is None:
            text = f"The hub has had an entity named {name}, whose records the saga's would replace."
            raise ConfigError(f"{config.where('sagas', name)}: {text} Give the saga another name.")
    for name, outline in list(store.rows.items(OUTLINES)):
        saga, rows = config.sagas.get(name), SagaRows(store, name)
        if saga is not None and saga.entity != outline["entity"] and next(rows.keys(), None) is not None:
            text = f"{name} has run for the records of {outline['entity']}, so `entity` cannot change."
            raise ConfigError(f"{config.where('sagas', name, 'entity')}: {text} Add a saga with a new name.")
        count, systems = _needing(rows, set(outline["systems"]).difference(saga.systems if saga else ()))
        if count and saga is None:
            raise ConfigError(
                f"{config.path}: [sagas.{name}] is gone, but some of its sagas have not ended ({count:,}).",
                hint='Put it back with where = "`false`", which starts no more, and remove it once they have ended.',
            )
        if count and saga is not None:
            raise ConfigError(
                f"{config.where('sagas', name)}: No step of {name} calls {listed(systems)} any more, but sagas that "
                f"have started earlier may ({count:,}).",
                hint=f"Add former_systems = {sorted({*systems, *saga.former_systems})} here, until they have ended.",
            )


def _needing(rows: SagaRows, systems: set[str]) -> tuple[int, list[str]]:
    """Return how many unfinished runs have a step in these systems, and which of the systems they need."""
    count, needed = 0, set[str]()
    for run in filter(None, map(rows.run, rows.keys() if systems else ())):
        own = systems.intersection(step.system for step in run.steps)
        count, needed = count + bool(own), needed | own
    return count, sorted(needed)


def _own_sagas(config: HubConfig) -> list[str]:
    """A partition has none."""
    return [name for name in config.sagas if name in config.entities]


def note_new(config: HubConfig, store: State) -> None:
    """Every hub calls it before it stores its entities, or the next start would take a saga for a former entity."""
    for name in _own_sagas(config):
        if store.rows.get(OUTLINES + name) is None:
            _store_outline(config, store, name)


def _store_outline(config: HubConfig, store: State, name: str) -> None:
    saga, related = config.sagas[name], {each.entity for each in relations_of(config, name).values()}
    related.update(store.rows.get(OUTLINES + name, {}).get("related", ()))  # `hub forget` needs the former ones too
    store.rows.put(OUTLINES + name, {"entity": saga.entity, "systems": saga.systems, "related": sorted(related)})


def adopt(config: HubConfig, store: State) -> None:
    """Store the file's sagas.  The node that merges calls it before it reads any system.

    A saga that has left the file loses its trigger.  If it returns, the records from the meantime count as old.
    """
    sagas = _own_sagas(config)
    for name, outline in list(store.rows.items(OUTLINES)):
        if name not in sagas and outline["systems"]:
            store.rows.put(OUTLINES + name, outline | {"systems": []})
            store.rows.delete(TRIGGERS + name)
    for name in sagas:
        _store_outline(config, store, name)
        note_trigger(config, store, name)
    current = {trigger.consumer(name) for name in sagas if (trigger := load_trigger(store, name))}
    current |= {index_name(name, each) for name in sagas for each in relations_of(config, name).values()}
    for info in store.node.consumers(bucket=store.name, count=False):
        if info.name.startswith("hub-saga:") and info.name not in current:
            store.node.delete_consumer(info.name, bucket=store.name)
            store.rows.delete_all(store.bucket.keys(f"{RELATED}{info.name}/"))
