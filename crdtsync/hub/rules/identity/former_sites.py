"""Remembers on which terms a removed site had its system, because its database can return only on the same.

The site's entry in the registry cannot tell, since the next invitation for that name replaces it.
"""

from __future__ import annotations

import shlex

import msgspec

from crdtsync.hub.store import sites
from crdtsync.hub.store.inventory import removed_sites
from crdtsync.hub.store.sites import Site
from crdtsync.hub.store.state import State

FORMER = sites.ROOT + "former/"  # + system: a `FormerSite`


class FormerSite(msgspec.Struct, frozen=True):
    """The fields are those of `Site`.  It is stored as a dict."""

    name: str
    where: str
    source: str  # empty if the site's system was in the hub file

    @property
    def command(self) -> str:
        """The command that invites the site on these terms, whatever an earlier invitation has said."""
        source = f" --from {self.source}" if self.source else ""
        return f"crdtsync hub invite {self.name}{source} --where {shlex.quote(self.where)}"


def save(store: State, system: str, site: FormerSite) -> None:
    store.rows.put(FORMER + system, msgspec.to_builtins(site))


def load(store: State, system: str, invited: Site) -> FormerSite:
    """Return the terms of a removed site's system.  What its removal has not recorded is taken from `invited`."""
    if (row := store.rows.get(FORMER + system)) is not None:
        former = msgspec.convert(row, FormerSite)
        return msgspec.structs.replace(former, source=former.source or invited.source)
    name = next(name for name, site in removed_sites.load_all(store).items() if system in site.systems)
    return FormerSite(name, invited.where, invited.source)
