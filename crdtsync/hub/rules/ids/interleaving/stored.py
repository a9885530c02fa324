"""The series in the hub's state.  Each system has a row, so systems on different nodes never write the same one."""

from __future__ import annotations

import threading

import msgspec
from msgspec import Struct

from crdtsync.hub.config.ids import interleaved_systems, translated_systems
from crdtsync.hub.connectors.series import Series
from crdtsync.hub.rules.ids.interleaving.allotment import fits, free_series
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

SERIES = state.ROOT + "inventory/series/"  # + system: its `Share`

choosing = threading.RLock()  # between nodes, one of two systems with the same series gives way at its next look


class Share(Struct, frozen=True):
    """A system's part of the ids.  It is stored as a dict."""

    series: Series  # of a server that is set wrongly, the one that it should have
    is_of_server: bool = False  # otherwise the hub has chosen it
    is_set: bool = True  # false while its server, or one of its sequences, has another


def load(store: State, system: str) -> Share | None:
    row = store.rows.get(SERIES + system)
    return None if row is None else msgspec.convert(row, Share)


def of_others(config: HubConfig, store: State, system: str) -> dict[str, Share]:
    """Return those of the other systems that interleave their ids now."""
    others = (name for name in interleaved_systems(config) if name != system)
    return {name: share for name in others if (share := load(store, name))}


def claim(config: HubConfig, store: State, system: str) -> Series | None:
    """Return the series of a system for which the hub chooses one.  It may be new, and is None if none is free.

    The series for the rows of a translated system gives way to that of any database; see `assigned_ids.py`.
    """
    with choosing:
        own, others = load(store, system), of_others(config, store, system)
        translated = {name: share for name in translated_systems(config) if (share := load(store, name))}
        stronger = [each.series for name, each in others.items() if each.is_of_server or name < system]
        taken = [each.series for each in others.values()]
        if is_translated := system not in interleaved_systems(config):
            stronger = taken + [each.series for name, each in translated.items() if name < system]
        if own is not None and fits(own.series, stronger):
            return own.series
        free = free_series(taken + [each.series for name, each in translated.items() if name != system])
        if not (free := free or ([] if is_translated else free_series(taken))):
            return None
        save(store, system, Share(free[-1]))
        return free[-1]


def systems(store: State) -> list[str]:
    """Return all that have had a series, also those that are no longer in the file."""
    return [name for name, _ in store.rows.items(SERIES)]


def save(store: State, system: str, share: Share) -> None:
    if load(store, system) != share:
        store.rows.put(SERIES + system, msgspec.to_builtins(share))
        store.node.sync()
