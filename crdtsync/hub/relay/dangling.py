"""Stores the addresses to which a site has referred while no row had them.

Such a reference is taken, since many applications write 0 for "none".  But it must not connect the site's row with one
that gets the address later.  So it is *barred* until the site has that row for another reason:

- The site does not get that row, and its own row does not follow that one to another site.  Without another parent,
  its row stays with it.  At the site that has once entered it, it would fetch the row with the address.
- Another site's new row with the address is refused, as under a key that is taken.
- The office's own cannot be refused, so the status names the row that refers to it.

A note names the row that refers to the address, since there is no bar before that row's link is merged.  After that,
one note for each address and site is kept, and only while a row is barred by it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

from crdtsync.hub.records.stored import read_merged
from crdtsync.hub.rules.subsets.graph import Name, Node
from crdtsync.hub.store import sites
from crdtsync.hub.store.state import State

DANGLING = sites.ROOT + "dangling/"  # + address/system/entity/key: true


class Dangling:
    def __init__(self, store: State) -> None:
        self._rows = store.rows
        self._notes: dict[str, dict[str, set[Name]]] = {}  # by address and system, the rows that refer to it
        for name, _ in store.rows.items(DANGLING):
            address, system, entity, key = name.split("/", 3)
            self._notes.setdefault(address, {}).setdefault(system, set()).add((entity, key))

    def __bool__(self) -> bool:
        return bool(self._notes)

    def __iter__(self) -> Iterator[str]:
        return iter(self._notes)

    def has(self, system: str, address: str) -> bool:
        return system in self._notes.get(address, ())

    def add(self, system: str, child: Name, addresses: Iterable[str]) -> None:
        for address in sorted(addresses):
            self._rows.put(_key(address, system, child), True)
            self._notes.setdefault(address, {}).setdefault(system, set()).add(child)

    def remove(self, system: str, address: str) -> None:
        self._remove(system, address, sorted(self._notes[address][system]))

    def prune(self, system: str, is_merged: Callable[[Name], bool], is_barred: Callable[[str], bool]) -> None:
        """Remove the site's notes that no bar needs.  `is_barred` takes an address."""
        for address in [each for each in self._notes if self.has(system, each)]:
            merged = sorted(filter(is_merged, self._notes[address][system]))
            self._remove(system, address, merged[1:] if is_barred(address) else merged)

    def _remove(self, system: str, address: str, children: list[Name]) -> None:
        self._rows.delete_all(_key(address, system, child) for child in children)
        by_system = self._notes[address]
        by_system[system].difference_update(children)
        if not by_system[system]:
            del by_system[system]
        if not by_system:
            del self._notes[address]

    def is_noted(self, node: Node) -> bool:
        return any(address in self._notes for address, _ in node.references)

    def with_bars(self, node: Node, record: bytes | None, references: Iterable[tuple[str, Sequence[str]]]) -> Node:
        """Return a record's node, with each reference barred for the sites that have written its fields."""
        winners, bars = read_merged(record).winners, set[tuple[str, str]]()
        for address, fields in references:
            # A part of the key has no winner, so any author of the record may have written it.
            edits = [winners[name] for name in fields] if winners.keys() >= set(fields) else list(winners.values())
            bars.update((address, each.system) for each in edits if self.has(each.system, address))
        barred = {address for address, _ in bars}
        kept = [(address, follows and address not in barred) for address, follows in node.references]
        keepers = [system for address, system in sorted(bars) if (address, True) in node.references]
        creator = keepers[0] if keepers and node.creator else node.creator
        return node._replace(creator=creator, bars=tuple(sorted(bars)), references=kept)


def _key(address: str, system: str, child: Name) -> str:
    return DANGLING + "/".join((address, system, *child))
