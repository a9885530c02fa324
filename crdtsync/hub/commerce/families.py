"""Asks whether a deleted parent stays, if one of its variations has an edit that the deleting system had not got.

A shop deletes a parent's variations with it.  So their edits contest the parent's deletion as its own would; see
`stages/merge/contested_deletions.py`.  Either can be merged first.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connectors import connector_class
from crdtsync.hub.connectors.other_shops import SharesProducts
from crdtsync.hub.connectors.shop_catalogue import OBJECT, PARENTS
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.stored import read_merged
from crdtsync.hub.records.work import EntityWork, Work
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.stages.edits.aliases import keys_with_alias
from crdtsync.hub.stages.merge.conflicts import Conflicts
from crdtsync.hub.stages.merge.contested_deletions import ContestedDeletions
from crdtsync.hub.stages.merge.policies import Policies
from crdtsync.hub.stages.merge.voided_edits import VoidedEdits
from crdtsync.hub.store.links.edit import EXISTS, NEVER
from crdtsync.hub.store.logs.change_log import Change
from crdtsync.hub.store.state import merged_prefix


class Families:
    """The parents and the variations of one shop that the hub reads and writes."""

    def __init__(self, config: HubConfig, routes: Mapping[str, Route], parents: Route, variations: Route) -> None:
        self._routes, self.parents, self.variations = routes, parents, variations
        self._field = _parent_field(variations)
        shop = connector_class(config.systems[parents.flow.system].type)
        assert issubclass(shop, SharesProducts)
        self._alias_of = shop.alias_of_variations

    def members(self, work: Work, parent: Record) -> list[Record]:
        """The variations that the shop has, or has had until it deleted them."""
        if not (ref := work.link(parent, self.parents.link_prefix).ref):
            return []
        keys = keys_with_alias(work, self.variations, self._alias_of(ref), even_deleted=True)
        return work.records(self.variations.flow.entity, keys)

    def review(self, work: Work) -> None:
        """Call it between the merge and the commit of a unit of work."""
        entity = self.parents.flow.entity
        for key, variations in self._met_deletions(work):
            parent, of_variations = work.record(entity, key), self._deletions(work, self.variations)
            of_parents = self._deletions(work, self.parents)
            if variations and (deletion := of_parents.last_deletion(work, parent)):
                for each in variations:
                    of_variations.follow_deletion(each, deletion)
            if (deleter := of_parents.deleter(work, parent)) is None:
                continue
            variations = self.members(work, parent) if variations is None else variations
            edits = [
                (f"`{name}` of {each.key!r}", edit)
                for each in variations
                for name, edit in of_variations.unseen_by(work, each, deleter.flow.system)
            ]
            of_parents.ask_about_parts(parent, edits)

    def _met_deletions(self, work: Work) -> Iterator[tuple[str, list[Record] | None]]:
        """Yield the keys of deleted parents, each with the variations that may contest that now, or None for all."""
        entity, parents = self.parents.flow.entity, work.entities.get(self.parents.flow.entity)
        for change in list(parents.changes) if parents else ():
            if isinstance(change, Change) and change.kind == "delete":
                yield change.key, None
        by_parent: dict[str, list[Record]] = {}
        for record in _edited(work.entities.get(self.variations.flow.entity)):
            named = (link.known.get(self._field) for link in record.links.values())
            if key := record.merged.values.get(self._field) or next(filter(None, named), None):
                by_parent.setdefault(str(key), []).append(record)
        rows = work.state.rows.packed(merged_prefix(entity), list(by_parent)) if by_parent else []
        for key, merged in zip(by_parent, map(read_merged, rows), strict=True):
            if not merged.exists and merged.deleted_at > NEVER:
                yield key, by_parent[key]

    def _deletions(self, work: Work, route: Route) -> ContestedDeletions:
        of_entity = (each for each in self._routes.values() if each.flow.entity == route.flow.entity)
        readers, fields, conflicts = list(filter(_reads_records, of_entity)), route.mapper.fields, Conflicts(work.state)
        voided = VoidedEdits(readers, Policies(fields.entity.fields), conflicts)
        return ContestedDeletions(fields, readers, voided, conflicts)


def families_of(config: HubConfig, routes: Mapping[str, Route]) -> list[Families]:
    shops = [each for each in routes.values() if each.is_shop and each.two_way and _reads_records(each)]
    return [
        Families(config, routes, parents, variations)
        for parents in shops
        for variations in shops
        if parents.flow.resource == PARENTS and variations.flow.system == parents.flow.system
        if _parent_field(variations)
    ]


def doomed_variations(
    config: HubConfig, routes: Mapping[str, Route], work: Work, route: Route, parents: list[Record]
) -> Iterator[tuple[Route, list[Any]]]:
    """Yield the references of the variations that a shop will delete with these parents, with their route."""
    for families in families_of(config, routes):
        if families.parents.link_prefix == route.link_prefix:
            members = (each for parent in parents for each in families.members(work, parent))
            links = (work.link(each, families.variations.link_prefix) for each in members)
            yield families.variations, [link.ref for link in links if link.exists and link.ref]


def _reads_records(route: Route) -> bool:
    return route.flow.inbound and not (route.flow.movements or route.flow.dry_run)


def _parent_field(route: Route) -> str:
    return next((name for name, path in route.flow.map.items() if path == f"{OBJECT}.parent"), "")


def _edited(records: EntityWork | None) -> list[Record]:
    """Those whose merge has taken an edit, or has asked about their deletion."""
    if records is None:
        return []
    updated = {each.key for each in records.changes if isinstance(each, Change) and each.kind == "update"}
    merged = (each for each in records.expanded.values() if each.merged_changed and not each.has_only_moved)
    return [each for each in merged if each.key in updated or each.merged.open_conflict(EXISTS)]
