"""Holds back a row whose parent's key may belong to another row in the database, as when two orders got one number.

The foreign key would accept the row, and so give one order the lines of the other.  It becomes a dead letter instead,
which the hub keeps trying.  The hub can learn of the other row in three ways: the parent has a conflict of the kind
`creation`, this site has read the row and the office has yet to merge it, or the parent's insert has found the row.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import cached_property
from operator import attrgetter

from crdtsync.hub.connector import Result
from crdtsync.hub.mapping.pages import Item
from crdtsync.hub.records.generated_keys import keeps_keys_apart, keys_can_clash
from crdtsync.hub.records.merged import Merged
from crdtsync.hub.records.stored import is_settled, read_creator, read_link
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.stages.outbound.ordered.moving_parents import parent_keys
from crdtsync.hub.stages.outbound.ordered.tables import Tables
from crdtsync.hub.stages.outbound.taken_keys import TakenKeys, has_found_row
from crdtsync.hub.stages.outbound.two_way import TwoWay
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EXISTS

REASON = (
    "Its foreign key refers to {parent}, but {system} may have a different row under that key. If {parent} has a "
    "conflict, resolve that."
)


class DisputedParents:
    """Serves all attempts at one batch."""

    def __init__(self, pipeline: Pipeline, tables: Tables, deliveries: Sequence[Delivery]) -> None:
        """`deliveries` are all flows into the database."""
        self._pipeline, self._tables, self._system = pipeline, tables, deliveries
        self._found: dict[str, set[str]] = defaultdict(set)  # by flow, the keys under which an insert has found a row

    @cached_property
    def _two_way(self) -> Mapping[str, Delivery]:
        return {each.flow.name: each for each in self._system if each.route.two_way}

    @cached_property
    def _has_conflicts(self) -> bool:
        return next(iter(self._pipeline.state.bucket.keys(state.OPEN_CONFLICTS)), None) is not None

    def held(self, flow: str, items: Sequence[Item]) -> dict[str, Result]:
        """Return by key the refusals of the items that would get such a parent."""
        held: dict[str, Result] = {}
        for reference in self._tables[flow].references if items else ():
            parent = self._two_way.get(reference.parent)
            if parent is None or not self._may_be_disputed(parent):
                continue
            children = list(parent_keys(items, reference, parent))
            disputed = self._disputed(parent, {key for _, key in children})
            for item, key in children:
                if key in disputed and (flow, item.write.key) != (reference.parent, key):
                    reason = REASON.format(parent=f"{parent.flow.entity}:{key}", system=parent.flow.system)
                    held[item.write.key] = Result("rejected", reason, curable=True)
        return held

    def note(self, flow: str, items: Sequence[Item], results: Sequence[Result]) -> bool:
        """Take the results of one call.  Return whether it has written a row that had to be held, as in a tree."""
        if flow not in self._two_way or "stale" not in map(attrgetter("status"), results):
            return False
        found = {item.write.key for item, result in zip(items, results, strict=True) if has_found_row(item, result)}
        if found <= self._found[flow]:
            return False
        self._found[flow] |= found
        return bool(self.held(flow, [item for item, result in zip(items, results, strict=True) if result.is_written]))

    def _may_be_disputed(self, parent: Delivery) -> bool:
        """Spare the usual batch a look at its parents."""
        if not self._pipeline.mergers[parent.flow.entity].creations.are_watched:
            return False
        taken = _taken_keys(parent)
        return bool(self._found[parent.flow.name] or (taken and taken.any)) or self._looks_at_all(parent)

    def _looks_at_all(self, parent: Delivery) -> bool:
        """Return whether a parent can be disputed although no insert of this node has found a row."""
        store, is_spread = self._pipeline.state, self._pipeline.layouts.is_spread
        return (is_spread and not keeps_keys_apart(store, parent.route)) or self._has_conflicts

    def _disputed(self, parent: Delivery, keys: set[str]) -> set[str]:
        """Read the conflicts last, since a row that is read meanwhile opens one."""
        store, taken, unread = self._pipeline.state, _taken_keys(parent), set[str]()
        found_earlier = {key for key in keys if key in taken} if taken else set()
        if keys_can_clash(store, parent.route):
            work, unread = Work(store), keys & self._found[parent.flow.name]
            unread.update(key for key in found_earlier if taken and taken.has_unread_row(work, key))
        return unread | self._in_conflict(parent.flow.entity, keys if self._looks_at_all(parent) else found_earlier)

    def _in_conflict(self, entity: str, keys: set[str]) -> set[str]:
        work, creations = Work(self._pipeline.state), self._pipeline.mergers[entity].creations
        suspects = work.records(entity, self._suspects(entity, list(keys)))
        return {record.key for record in suspects if creations.is_disputed(work, record)}

    def _suspects(self, entity: str, keys: list[str]) -> list[str]:
        """Return the keys worth expanding.  A settled record has no conflict, but another site may have a new row."""
        store, suspects = self._pipeline.state, set[str]()
        rows = dict(zip(keys, store.rows.packed(state.merged_prefix(entity), keys), strict=True))
        settled = {key: row for key, row in rows.items() if row is not None and is_settled(row)}
        for prefix, info in self._pipeline.layouts[entity].links.items() if settled else ():
            for key, link in zip(settled, store.rows.packed(prefix, list(settled)), strict=True):
                if link and EXISTS in read_link(link, Merged()).edits and read_creator(settled[key]) != info.system:
                    suspects.add(key)
        return [key for key in keys if key in suspects or key not in settled]


def _taken_keys(delivery: Delivery) -> TakenKeys | None:
    return delivery.planner.taken_keys if isinstance(delivery.planner, TwoWay) else None
