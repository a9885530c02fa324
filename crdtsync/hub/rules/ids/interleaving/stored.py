"""The series in the hub's state.  Each system has a row, so systems on different nodes never write the same one."""

from __future__ import annotations

import threading

import msgspec
from msgspec import Struct

from crdtsync.hub.config.ids import interleaved_systems
from crdtsync.hub.connectors.series import Series
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

SERIES = state.ROOT + "inventory/series/"  # + system: its `Share`

choosing = threading.RLock()  # between nodes, one of two systems with the same series gives way at its next look


class Share(Struct, frozen=True):
    """A system's part of the ids.  It is stored as a dict."""

    series: Series  # of a server that is set wrongly, the one that it should have
    is_of_server: bool = False  # otherwise the hub has chosen it
    is_set: bool = True  # false while its server has another


def load(store: State, system: str) -> Share | None:
    row = store.rows.get(SERIES + system)
    return None if row is None else msgspec.convert(row, Share)


def of_others(config: HubConfig, store: State, system: str) -> dict[str, Share]:
    """Return those of the other systems that interleave their ids now."""
    others = (name for name in interleaved_systems(config) if name != system)
    return {name: share for name in others if (share := load(store, name))}


def save(store: State, system: str, share: Share) -> None:
    if load(store, system) != share:
        store.rows.put(SERIES + system, msgspec.to_builtins(share))
        store.node.sync()
