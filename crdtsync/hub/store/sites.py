"""The registry of invited sites, and the part of the hub file that the office shares with them.

A site's node and its system both have the site's name.  The office is every other node that runs a hub.
Any member can write these rows, so they hold no secret, and their readers take no code, path or address from them.
"""

from __future__ import annotations

from typing import Literal

import msgspec

from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

ROOT = state.ROOT + "invited/"
SITES = ROOT + "sites/"  # + name: a `Site`


class Site(msgspec.Struct, frozen=True):
    """One entry of the registry.  It is stored as a dict."""

    name: str
    # Only a site that has joined has a system and flows.  The name of a removed one is never used again.
    state: Literal["invited", "joined", "removed"] = "invited"
    where: str = ""  # the condition on its own rows; empty for all rows
    source: str = ""  # the office's system whose tables it gets
    type: Literal["", "postgres", "mysql", "sqlite"] = ""  # of its database, once it has joined
    invitation: str = ""  # the serial number of the only invitation that counts
    expires: float = 0.0  # when that invitation does
    certificates: tuple[str, ...] = ()  # in PEM, the latest last.  All have the same public key


def load(store: State, name: str) -> Site | None:
    row = store.rows.get(SITES + name)
    return None if row is None else msgspec.convert(row, Site)


def load_all(store: State) -> dict[str, Site]:
    """Return the sites by name, whatever their state."""
    return {name: msgspec.convert(row, Site) for name, row in store.rows.items(SITES)}


def save(store: State, site: Site) -> None:
    """Store an entry, and return once it is on disk."""
    store.rows.put(SITES + site.name, msgspec.to_builtins(site))
    store.node.sync()
