"""Finds the added tables that a hub has had before, so that their rows stay linked to their records.

Those that it has linked by their equal ids are not compared.  A comparison can take a row that was edited meanwhile for
two, and would then choose local ids.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping, Sequence

from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.schema.setup.entities import Subject
from crdtsync.hub.schema.setup.names import listed
from crdtsync.hub.schema.setup.targets import Target
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store.inventory.decisions import Decisions

FindDecisions = Callable[[HubConfig, Sequence[str]], Mapping[str, Decisions]]  # by entity.  Empty without the hub


def keep_keyless(
    config: HubConfig, new: Sequence[Subject], tables: Sequence[TableDefinition], find_decisions: FindDecisions
) -> None:
    """A table that has run without a key returns so, or the hub could not tell what has changed in it meanwhile.

    One that now has a primary key, or to which one of the copied `tables` refers, needs its key.
    """
    parents = {key.table for table in tables for key in table.foreign_keys}
    free = {each.name: each for each in new if each.key and not (each.table.primary_key or each.table.name in parents)}
    for name, decisions in find_decisions(config, list(free)).items() if free else ():
        if decisions.key_references is not None:
            free[name].key = ()


class Returning:
    def __init__(
        self, config: HubConfig, new: Sequence[Subject], targets: Sequence[Target], find_decisions: FindDecisions
    ) -> None:
        """`config` is the file before the change.  `targets` have the tables that would be compared."""
        existing = {each.subject.name for target in targets for each in target.placements if each.exists}
        self._targets = targets
        self._subjects = [each for each in new if each.name in existing and each.keeps_ids_apart and each.is_numbered]
        self._ids = {each.name: each.ids for each in self._subjects}
        self._stored = find_decisions(config, list(self._ids)) if self._ids else {}

    def without_linked(self, source: str, load: Callable[[], HubConfig]) -> Sequence[Target]:
        """Return the targets with only the tables that need a comparison.  `load` returns the changed file."""
        flows = load().flows if self._stored else []
        linked = {(flow.system, flow.entity) for flow in flows if self._is_linked(flow)}

        def rest_of(target: Target) -> Target:
            name = target.address.name
            rest = [e for e in target.placements if not {(source, e.subject.name), (name, e.subject.name)} <= linked]
            return dataclasses.replace(target, placements=rest)

        return list(map(rest_of, self._targets))

    def _is_linked(self, flow: Flow) -> bool:
        decisions = self._stored.get(flow.entity)
        if decisions is None or decisions.has_local_ids or (holder := decisions.holders.get(flow.link)) is None:
            return False
        return holder.was_ever_read or holder.is_read  # the second if the hub has not started since the removal

    def notes(self) -> list[str]:
        """Call it after the comparison, if a hub has run with one of the targets."""
        changed = [each for each in self._subjects if each.has_local_ids]
        if self._stored or not changed:
            return []
        return [
            "The hub's directory was not found, which --node names. If the hub has had these tables with "
            f'ids = "{self._ids[changed[0].name]}" before, put that back into the file before you apply it: '
            f"{listed([each.table.name for each in changed])}."
        ]
