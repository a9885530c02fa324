"""Finds a hub's state, and reads the description of its file that the hub publishes there."""

from __future__ import annotations

from functools import cached_property
from operator import attrgetter
from typing import Any

import msgspec

from crdtsync.config import SITE_BUCKETS
from crdtsync.hub.config.lineage import Lineage
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.mapping.mapper import Mapper
from crdtsync.hub.operations.errors import NotFound, Rejected
from crdtsync.hub.rules.privacy.screen import Screen
from crdtsync.hub.spec import Entity, Field, Flow, Restriction
from crdtsync.hub.store import state
from crdtsync.hub.store.pii import Cipher
from crdtsync.hub.store.state import State

OTHER_BUCKETS = ("~hub", state.PARTITION_BUCKETS)  # that belong to a hub in another bucket


class FlowInfo(Flow, forbid_unknown_fields=False):
    """A flow, with where its state is."""

    two_way: bool = False
    links: str = ""
    consumer: str = ""
    fingerprint: str = ""
    purges: bool = False


class Description(msgspec.Struct, dict=True):
    """A hub file without the settings of its systems."""

    entities: dict[str, Entity]
    systems: dict[str, dict[str, Any]]
    flows: list[FlowInfo]
    partitions: dict[str, int] = {}  # by entity, for those that are in other buckets and not in `entities`
    partitioned_flows: list[FlowInfo] = []  # of those entities
    risks: list[str] = []  # see `config/risks.py`

    @property
    def partition_count(self) -> int:
        return max(self.partitions.values(), default=0)

    def flows_named(self, name: str) -> list[FlowInfo]:
        """One flow, or all flows of a system, without those that partitions run."""
        return [flow for flow in self.all_flows_named(name) if flow.entity not in self.partitions]

    def all_flows_named(self, name: str) -> list[FlowInfo]:
        flows = [*self.flows, *self.partitioned_flows]
        found = [flow for flow in flows if flow.name == name] or [flow for flow in flows if flow.system == name]
        if not found:
            names = ", ".join([*self.systems, *(flow.name for flow in flows)])
            raise NotFound(f"The hub has no flow, and no system with flows, named {name!r}.", hint=f"It has: {names}.")
        return found

    def entity(self, name: str) -> Entity:
        if name in self.partitions:
            raise Rejected(f"{name} has partitions.", hint=f"Name one, from 0 to {self.partitions[name] - 1}.")
        if name not in self.entities:
            names = ", ".join([*self.entities, *self.partitions])
            raise NotFound(f"The hub has no entity {name!r}.", hint=f"It has: {names}.")
        return self.entities[name]

    def field(self, entity: str, name: str) -> Field:
        """The defaults for a field that the file does not declare."""
        return self.entities.get(entity, Entity()).fields.get(name) or Field()

    @cached_property
    def _flows_by_entity(self) -> dict[str, list[FlowInfo]]:
        return grouped(self.flows, attrgetter("entity"))

    @cached_property
    def _lineage(self) -> Lineage:
        return Lineage(self.entities, self.flows)

    def screen(self, store: State, entity: str, restriction: Restriction | None) -> Screen | None:
        return None if restriction is None else Screen(store, self._lineage, entity, restriction)

    def flows_about(self, entity: str) -> list[FlowInfo]:
        return self._flows_by_entity.get(entity, [])

    def readers(self, entity: str) -> list[FlowInfo]:
        """The flows whose edits are merged, in the order of their systems in the file."""
        found = [flow for flow in self.flows_about(entity) if flow.inbound and not (flow.movements or flow.dry_run)]
        return sorted(found, key=lambda flow: self._places[flow.system])

    @cached_property
    def _places(self) -> dict[str, int]:
        return {system: place for place, system in enumerate(self.systems)}

    @cached_property
    def reader_by_links(self) -> dict[str, FlowInfo]:
        """Return the first of the `readers` for each prefix of links."""
        return {flow.links: flow for entity in self._flows_by_entity for flow in reversed(self.readers(entity))}

    def writers(self, entity: str) -> list[FlowInfo]:
        return [flow for flow in self.flows_about(entity) if flow.outbound and not flow.dry_run]

    def mapper(self, flow: FlowInfo) -> Mapper:
        """For the choice of fields only: it runs none of the user's code."""
        bare = msgspec.structs.replace(flow, where="", transform="", transform_out="")
        return Mapper(bare, Fields(self.entities[flow.entity], None))


def find_all(node: Any, bucket: str | None = None) -> list[State]:
    """The state of every hub that has run in the node's cluster, or in one bucket."""
    names = [name for name in node.buckets() if not name.startswith(OTHER_BUCKETS)] if bucket is None else [bucket]
    names = [name for name in names if not name.startswith(SITE_BUCKETS)] or names  # the office has its sites' too
    return [store for name in names if (store := State(node, name)).check_format()]


def find(node: Any, bucket: str | None = None) -> State:
    """The state of the hub in a bucket, or of the only hub that has run in the node's cluster."""
    found = find_all(node, bucket)
    if not found:
        place = "on this node or its cluster" if bucket is None else f"in the bucket {bucket!r}"
        raise NotFound(f"No hub has run {place}.", hint="Start one with: crdtsync start DIR --hub FILE")
    if len(found) > 1:
        raise Rejected(f"Several buckets have a hub: {', '.join(store.name for store in found)}. Name the bucket.")
    return found[0]


def describe(store: State) -> Description:
    """As published by the hub that started last."""
    published = store.rows.get(state.CONFIG)
    if published is None:
        raise NotFound(f"No hub has run in the bucket {store.name!r}.")
    return msgspec.convert(published, Description, dec_hook=lambda kind, value: kind(value))


def check_key(store: State, cipher: Cipher | None) -> None:
    """Raises Rejected if the hub could not read what this cipher seals."""
    try:
        if cipher is not None:
            cipher.unseal(store.rows.get(state.KEY_CHECK))
    except ValueError:
        raise Rejected("The file's key for personal data is not the one that the hub uses.") from None
