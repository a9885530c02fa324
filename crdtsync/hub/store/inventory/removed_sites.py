"""The nodes that `hub remove` has taken out with their systems.  No hub runs on such a node.

A site that was away never gets its row.  It writes one itself when another node refuses its certificate.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from typing import Any

import msgspec

from crdtsync.errors import StartingOver
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

REMOVED = state.ROOT + "inventory/removed-sites/"  # + node: a `RemovedSite`
CLEAN_UP = (
    "To take the hub's objects out of its database, where they keep a growing log, run: crdtsync hub remove --node DIR"
)
CLEAN_UP_IF_LOST = "To clean up without the site's directory, run: crdtsync hub remove --url URL --force"


class RemovedSite(msgspec.Struct, frozen=True):
    """It is stored as a dict."""

    systems: list[str]  # those that only this node ran
    identities: dict[str, Any] = {}  # by system, for its clean-up; the hub itself forgets them


def load(store: State, node: str) -> RemovedSite | None:
    row = store.rows.get(REMOVED + node)
    return None if row is None else msgspec.convert(row, RemovedSite)


def load_all(store: State) -> dict[str, RemovedSite]:
    return {node: msgspec.convert(row, RemovedSite) for node, row in store.rows.items(REMOVED)}


def systems(store: State) -> set[str]:
    """Return the systems of all removed sites."""
    return {name for _, row in store.rows.items(REMOVED) for name in row["systems"]}


def save(store: State, node: str, site: RemovedSite) -> None:
    store.rows.put(REMOVED + node, msgspec.to_builtins(site))
    store.node.sync()


def drop_system(store: State, node: str, system: str) -> None:
    """Note that a system of a removed site is in use again."""
    site = load(store, node) or RemovedSite([])
    if others := [name for name in site.systems if name != system]:
        save(store, node, RemovedSite(others, {name: row for name, row in site.identities.items() if name != system}))
    else:
        store.rows.delete(REMOVED + node)


def is_this_node(store: State, systems: Collection[str]) -> bool:
    """Return whether the store's node is a removed site.  `systems` are those that only this node runs now.

    A later site of the same name has other systems, unless it has returned with the same database.
    """
    removed = load(store, store.writer)
    return removed is not None and set(systems) <= set(removed.systems)


def notice(config: HubConfig, store: State) -> bool:
    """Return whether this node has been removed.  A site whose certificate is refused stores that first."""
    systems, tls = systems_of(config, store.writer), getattr(store.node, "tls", None)
    if is_this_node(store, systems):
        return True
    if not (systems and tls is not None and tls.revoked()):
        return False
    with suppress(StartingOver):  # it has heard of its eviction too, and can store nothing
        save(store, store.writer, RemovedSite(systems))
    return True


def systems_of(config: HubConfig, node: str) -> list[str]:
    """Return the systems that only this node runs."""
    return [name for name, system in config.systems.items() if system.nodes == [node]]


def explanation(node: str) -> str:
    return (
        f"The site {node} was removed from the hub. Its rows stay, and no change reaches or leaves it any more. If its "
        "database has joined again with another directory, only delete this one. Otherwise, clean up."
    )
