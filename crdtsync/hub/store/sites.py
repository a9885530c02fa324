"""The registry of invited sites, and the part of the hub file that the office shares with them.

A site's node has the site's name.  The office is every other node that runs a hub.
A site can write its copy of these rows, and any member the originals.  So their readers take no code, path or address
from them, and a row that a site gets holds no secret.  The keys that sign grants are below `ROOT` too, and stay at the
office; see `relay/grants.py`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Literal

import msgspec

from crdtsync.config import site_buckets
from crdtsync.hub.spec import Addition
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State, unpack_row

ROOT = state.ROOT + "invited/"
SITES = ROOT + "sites/"  # + name: a `Site`
OFFICE = ROOT + "office/"  # + node: it has run the office's file
FILE = ROOT + "file"  # a `SharedFile`
REFUSED = ROOT + "refused/"  # + system/digest of a row's name: why the office has not taken that row of the site
RELAYING = ROOT + "relaying"  # the office's release has a relay, so a site need not be a member

# Only in a site's bucket.
LEAVING = ROOT + "leaving/"  # + entity/key: a `Leaving`
RELEASED = ROOT + "released/"  # + entity/key: the id of the `Leaving` whose row is gone from the site's database
RELEASED_ID = ROOT + "released-id/"  # + entity: the highest local id from which the site has made such a record's key

DatabaseType = Literal["", "postgres", "mysql", "sqlite"]


class Site(msgspec.Struct, frozen=True):
    """One entry of the registry.  It is stored as a dict."""

    name: str
    # Only a site that has joined has a system and flows.
    state: Literal["invited", "joined", "removed"] = "invited"
    where: str = ""  # the condition on its own rows; empty for all rows
    source: str = ""  # the office's system whose tables it gets
    type: DatabaseType = ""  # of its database, once it has joined
    invitation: str = ""  # the id of the only invitation that counts
    expires: float = 0.0  # when that invitation does
    certificates: tuple[str, ...] = ()  # in PEM, the latest last.  All have the same public key
    system: str = ""  # its name, or NAME_2 and so on, so that it inherits nothing from an earlier system
    is_unused: bool = False  # no node has accepted the invitation yet
    has_series: bool = False  # its MySQL server left ids for other databases when it accepted an invitation


class SharedFile(msgspec.Struct):
    """What the sites get of the file that the office runs.  It is stored as a dict."""

    document: dict[str, Any] = {}  # as a reader of TOML returns it, with the sites' systems and flows
    additions: list[Addition] = []
    sites: list[str] = []  # their systems
    withheld: list[list[str]] = []  # the paths of the entities' keys that a site has to have in a file of its own
    is_partial: bool = False  # the document lacks entities, flows or such keys
    obstacle: str = ""  # why the office can have no sites
    has_equal_ids: bool = False  # the office's own setting, for `hub invite`


class Leaving(msgspec.Struct, array_like=True, frozen=True):
    """Marks a record that a site still has, although it is outside the site's subset."""

    id: str
    by_edit: bool  # an edit has taken it out, rather than another condition or a backfill


def copy_of(store: State, name: str) -> State:
    """Return the state as the site with this name has it."""
    return State(store.node, site_buckets(name)[0])


def members_among(store: State, names: Iterable[str]) -> list[str]:
    """Return the sites whose nodes are members of the cluster, as those of 0.7.0 are, and so have all records."""
    members = store.node.members()
    return [name for name in names if members.get(name, {}).get("state") == "member"]


def leaving(store: State, entity: str, keys: list[str]) -> list[Leaving | None]:
    return [Leaving(*unpack_row(row)) if row else None for row in store.rows.packed(f"{LEAVING}{entity}/", keys)]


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


def refusal(store: State, system: str) -> str:
    """Return why the office has refused one of a site's changes, or "" if it has taken all."""
    return next((str(reason) for _, reason in store.rows.items(f"{REFUSED}{system}/")), "")


def office_nodes(store: State) -> list[str]:
    return [node for node, _ in store.rows.items(OFFICE)]


def note_office_node(store: State) -> None:
    if store.rows.get(OFFICE + store.writer) is None:
        store.rows.put(OFFICE + store.writer, True)


def load_file(store: State) -> SharedFile:
    return msgspec.convert(store.rows.get(FILE, {}), SharedFile)


def save_file(store: State, shared: SharedFile) -> None:
    store.put_large(FILE, msgspec.to_builtins(shared))
