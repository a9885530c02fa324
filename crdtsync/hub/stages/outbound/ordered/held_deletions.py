"""Decides which deletions of a batch have to wait, and with which other writes they can go after all.

| a deletion is held while                                | and goes                                           |
|---------------------------------------------------------|----------------------------------------------------|
| its cascade would reach a row that is to stay           | once that row's move is written; see `cascades.py` |
| its row is being replaced, and has children             | together with the new row and the children's moves |
| rows in a cycle of tables refer to its row              | together with the other deletions in that cycle    |

A replacement needs three writes that need each other: the new row needs the old one's unique value, the old one can go
only after its children, and those need the new row.  So all of them have to be in one transaction, although they may
have been refused in different ones.  The new row then takes a detour, or else they are written together as a cycle is.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice

from crdtsync.hub.connector import Result
from crdtsync.hub.mapping.pages import Item
from crdtsync.hub.records.held_deletions import has_replacements
from crdtsync.hub.stages.outbound.batches import Part
from crdtsync.hub.stages.outbound.ordered.cascades import Cascades
from crdtsync.hub.stages.outbound.ordered.cycles import Group
from crdtsync.hub.stages.outbound.ordered.moving_parents import parent_keys
from crdtsync.hub.stages.outbound.ordered.tables import Tables
from crdtsync.hub.stages.outbound.ordered.window import RECORDS_MAX

# The hub moves a child once it has read it.  One in a table that no flow reads needs a person.
UNMOVED = (
    "rows of {} that have yet to follow the row with which this one was merged. If the hub does not read such a table, "
    "give this row another unique value, wait for the other row, and make those rows refer to that"
)

Items = Mapping[str, Sequence[Item]]  # by flow


class HeldDeletions:
    """Serves all attempts at one batch, whose `parts` are by flow."""

    def __init__(self, parts: Mapping[str, Part], tables: Tables, cascades: Cascades) -> None:
        self._parts, self._tables, self._cascades = parts, tables, cascades

    def may_hold(self, flow: str) -> bool:
        """Return whether a flow has deletions that can only be judged under their locks, after the other writes."""
        part = self._parts[flow]
        return any(item.write.deleted for item in part.items) and bool(self._tables[flow].cascades or part.replacements)

    def held(self, flow: str, items: Sequence[Item]) -> dict[str, Result]:
        """Return by key the refusals of those deletions among the items that have to wait.  An erasure never waits."""
        if not (deletions := [item.write for item in items if item.write.deleted and not item.write.erase]):
            return {}
        replacements = self._parts[flow].replacements
        unmoved = self._cascades.reaching_rows(flow, [each for each in deletions if each.key in replacements], UNMOVED)
        return self._cascades.held(flow, deletions, self._parts, unmoved)

    def awaited_letters(self, refused: Items) -> dict[str, list[str]]:
        """Return by flow the dead letters that the refused writes may need, if a related table has a replaced row."""
        parts, found, room = self._parts, dict[str, list[str]](), RECORDS_MAX
        relatives = self._tables.relatives(refused) if refused else set()
        related = {name: part.delivery for name, part in parts.items() if name in relatives}
        replaced = {name for name, e in related.items() if has_replacements(e.worker.context.store, e.flow.entity)}
        for name in (each for each in related if each in replaced or replaced & self._tables[each].ancestors):
            planned = {item.write.key for item in parts[name].items}
            keys = (key for key in related[name].failures.lettered() if key not in planned)
            found[name] = list(islice(keys, room))
            room -= len(found[name])
        return {name: keys for name, keys in found.items() if keys}

    def groups(self, refused: Items) -> Iterator[Group]:
        """Yield the groups of refused writes with which deletions may go, if each is written as a whole."""
        yield from self._replacements(refused)
        yield from self._cycles(refused)

    def _replacements(self, refused: Items) -> Iterator[Group]:
        """A unique key that consists only of references has no spare value for a detour."""
        for flow, items in refused.items():
            part, by_key = self._parts[flow], {item.write.key: item for item in items}
            for old, new in (pair for pair in part.replacements.items() if by_key.keys() >= set(pair)):
                children = [
                    (name, item)
                    for name, some in refused.items()
                    for reference in (each for each in self._tables[name].references if each.parent == flow)
                    for item, key in parent_keys(some, reference, part.delivery)
                    if key == new and not item.write.deleted
                ]
                yield [*children, (flow, by_key[old]), (flow, by_key[new])]

    def _cycles(self, refused: Items) -> list[Group]:
        """A deletion does not say what its row refers to, so all that were refused in a cycle of tables go together."""
        groups: dict[str, Group] = defaultdict(list)
        for flow, items in refused.items():
            if cycle := self._tables[flow].cycle:
                groups[cycle[0]] += [(flow, item) for item in items if item.write.deleted]
        return [group for group in groups.values() if len(group) > 1]
