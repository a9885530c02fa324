"""Stores the addresses to which a site has referred while no row had them.

Such a reference is taken, since many applications write 0 for "none".  But it must not connect the site's row with one
that gets the address later.  So it is *barred* until the site has that row for another reason:

- The site does not get that row, and its own row does not follow that one to another site.
- Another site's new row with the address is refused, as under a key that is taken.
- The office's own cannot be refused, so the status names the row that refers to it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from crdtsync.hub.records.stored import read_merged
from crdtsync.hub.rules.subsets.graph import Node, Sites
from crdtsync.hub.store import sites
from crdtsync.hub.store.state import State

DANGLING = sites.ROOT + "dangling/"  # + address/system: true


class Dangling:
    def __init__(self, store: State) -> None:
        self._rows, self._sites = store.rows, dict[str, Sites]()
        for name, _ in store.rows.items(DANGLING):
            address, _, system = name.rpartition("/")
            self._sites.setdefault(address, set()).add(system)

    def __bool__(self) -> bool:
        return bool(self._sites)

    def __iter__(self) -> Iterator[str]:
        return iter(self._sites)

    def has(self, system: str, address: str) -> bool:
        return system in self._sites.get(address, ())

    def add(self, system: str, addresses: Iterable[str]) -> None:
        for address in (each for each in addresses if not self.has(system, each)):
            self._rows.put(f"{DANGLING}{address}/{system}", True)
            self._sites.setdefault(address, set()).add(system)

    def remove(self, system: str, address: str) -> None:
        self._rows.delete(f"{DANGLING}{address}/{system}")
        self._sites[address].remove(system)
        if not self._sites[address]:
            del self._sites[address]

    def with_bars(self, node: Node | None, record: bytes | None) -> Node | None:
        """Return a record's node, with the references barred for the sites that have written the record."""
        if node is None or not (noted := [name for name, _ in node.references if name in self._sites]):
            return node
        authors = {winner.system for winner in read_merged(record).winners.values()}
        bars = tuple((name, site) for name in noted for site in sorted(self._sites[name] & authors))
        barred = {name for name, _ in bars}
        return node._replace(bars=bars, references=[(e, follows and e not in barred) for e, follows in node.references])
