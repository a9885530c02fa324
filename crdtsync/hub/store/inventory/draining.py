"""The row that names the entities whose pending changes `hub remove` awaits.  It lapses if that is killed."""

from __future__ import annotations

from collections.abc import Collection

from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

DRAINING = state.ROOT + "inventory/draining"  # `entities`, and the time `until` which that holds
LASTS_SECONDS = 30.0


def announce(store: State, entities: Collection[str]) -> None:
    """Call it again and again.  It writes only once half of the time has passed."""
    row, now = store.rows.get(DRAINING), store.clock.time()
    if row is None or row["until"] < now + LASTS_SECONDS / 2 or row["entities"] != sorted(entities):
        store.rows.put(DRAINING, {"entities": sorted(entities), "until": now + LASTS_SECONDS})


def end(store: State) -> None:
    store.rows.delete(DRAINING)


def entities(store: State) -> set[str]:
    row = store.rows.get(DRAINING)
    return set(row["entities"]) if row is not None and store.clock.time() < row["until"] else set()
