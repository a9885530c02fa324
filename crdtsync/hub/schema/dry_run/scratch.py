"""A copy of a hub's state in a temporary store, which a plan may change.  It has the partitions' records too."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

import crdtsync
from crdtsync.errors import BucketNotHeld
from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.batching import within_size
from crdtsync.hub.kit.json_null import as_none
from crdtsync.hub.mapping.pages import chunks
from crdtsync.hub.operations.description import FlowInfo, describe
from crdtsync.hub.records.merged import VERSION_STEP, Published, next_version
from crdtsync.hub.records.stored import read_published
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.stages.merge.ledgers import add_entries
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import boundaries, copies, cursors
from crdtsync.hub.store.state import State

# Logs that a plan does not need, and what points into them.  It reads tables whole, so no transaction stays open.
LEFT_OUT = (
    state.CHANGES, state.SEGMENTS, state.CURSORS, state.HEARTBEATS, state.CLOSED_CONFLICTS, state.DEAD_LETTERS,
    copies.HEADS, copies.PAGES, boundaries.OPEN, state.LOG_PLACES,
)  # fmt: skip
BATCH_ROWS = 1000
BATCH_BYTES = 1 << 20
MAPS_AT_ONCE = 100


def states_of(nodes: Sequence[Any], config: HubConfig) -> list[State]:
    """That of the main hub, and then those of its partitions.  Each is taken from the first node that holds it."""
    if not nodes:
        return []
    main = _held_state(nodes, config.hub.bucket)
    count = max(main.rows.get(state.CONFIG, {}).get("partitions", {}).values(), default=0)
    return [main, *(_held_state(nodes, state.partition_bucket(main.name, number)) for number in range(count))]


def _held_state(nodes: Sequence[Any], bucket: str) -> State:
    """Raises BucketNotHeld, and ConfigError for the state of a later version."""
    for node in nodes:
        try:
            (store := State(node, bucket)).check_format()
        except BucketNotHeld:
            if node is nodes[-1]:
                raise
        else:
            break
    return store


@contextmanager
def scratch_copy(originals: Sequence[State], config: HubConfig) -> Iterator[State]:
    """`originals` are those of `states_of`.  The copy is removed at the end."""
    with tempfile.TemporaryDirectory(prefix="crdtsync-plan-") as folder, crdtsync.open(folder) as node:
        copy = State(node, config.hub.bucket)
        for original in reversed(originals):  # where they have the same row, the main hub's counts
            _copy_rows(original, copy)
            for name, entity in config.entities.items():
                ledgers = {field for field, spec in entity.fields.items() if spec.merge == "ledger"}
                _copy_maps(original, copy, name, ledgers)
        if len(originals) > 1:
            copy.put_large(state.CONFIG, _joined_description(originals))
        yield copy


def _joined_description(originals: Sequence[State]) -> dict[str, Any]:
    """The first partition has all entities that have partitions."""
    main, first = (each.rows.get(state.CONFIG, {"entities": {}, "flows": []}) for each in originals[:2])
    entities, flows = main["entities"] | first["entities"], main["flows"] + first["flows"]
    return {"entities": entities, "systems": main["systems"], "flows": flows}


def _rows(store: State) -> Iterator[Any]:
    start = ""
    for prefix in sorted(LEFT_OUT):
        yield from store.bucket.items(state.ROOT, start=start, stop=prefix)
        start = prefix.removesuffix("/") + "0"  # the character after the slash
    yield from store.bucket.items(state.ROOT, start=start)


def _copy_rows(original: State, copy: State) -> None:
    for items in within_size(_rows(original), lambda item: len(item.value), BATCH_BYTES, BATCH_ROWS):
        copy.bucket.set_many([item.key for item in items], [item.value for item in items])


class _Map(NamedTuple):
    key: str
    value: dict[str, Any]


def _maps(store: State, entity: str) -> Iterator[_Map]:
    """An invited site has no maps, since it never merges."""
    if not store.is_sites_copy:
        return (_Map(item.key, item.value) for item in store.bucket.items(f"{entity}:") if item.type == "map")
    prefix = state.merged_prefix(entity)
    records = ((item.key.removeprefix(prefix), read_published(item.value)) for item in store.bucket.items(prefix))
    return (_Map(f"{entity}:{key}", record.values) for key, record in records if record.values)


def _copy_maps(original: State, copy: State, entity: str, ledgers: set[str]) -> None:
    """The merge would take a missing map for a deletion by a service."""
    for items in chunks(_maps(original, entity), MAPS_AT_ONCE):
        with copy.bucket.batch():
            for item in items:
                values = as_none({name: value for name, value in item.value.items() if name not in ledgers})
                nested = {name: value for name, value in values.items() if isinstance(value, dict)}
                target = copy.bucket.map(item.key)
                target.update(values | dict.fromkeys(nested))
                for name, value in nested.items():  # as one value each, like the hub's
                    target.lwwregister(name).set(value)
        for item in items:
            for name in ledgers & item.value.keys():
                if entries := original.bucket.map(item.key).ledger(name).entries:
                    add_entries(copy.bucket.map(item.key).ledger(name), entries)
                else:  # a total, or null
                    copy.bucket.map(item.key)[name] = item.value[name]


class Previous:
    """What the hub had done with each flow before the planned start.  Make it before any record changes in the copy."""

    def __init__(self, copy: State, originals: Sequence[State]) -> None:
        self._originals = originals
        self.has_run = copy.rows.get(state.CONFIG) is not None
        self._flows = {flow.name: flow for flow in describe(copy).flows} if self.has_run else {}
        self._version = next_version(0, copy.clock.time())
        copy.clock.sleep(VERSION_STEP / 1e6)  # so that every change in the copy gets a higher version

    def flow(self, route: Route) -> FlowInfo | None:
        """As it was under the same name."""
        return self._flows.get(route.flow.name)

    def is_unchanged(self, route: Route) -> bool:
        return (before := self.flow(route)) is not None and before.fingerprint == route.fingerprint

    def has_backlog(self, route: Route) -> bool:
        """Whether a one-way flow has changes to deliver that the hub had merged already."""
        name, entity = route.flow.name, route.flow.entity
        stores = [each for each in self._originals if entity in each.rows.get(state.CONFIG, {}).get("entities", ())]
        found = [(store, cursors.load(store, name, route.fingerprint)) for store in stores]
        return not found or any(cursor is None or cursors.lag(store, cursor).changes for store, cursor in found)

    def is_news(self, record: Published) -> bool:
        """Whether the record has changed in the copy."""
        return record.version > self._version
