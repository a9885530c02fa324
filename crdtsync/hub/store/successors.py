"""Tells a site that an entity has got a successor, which the source's node may have begun while the site was away.

A copy has to be prepared under the old entity, whose records say which of its edits the source lacks.  So the site's
hub keeps the additions from before the successor until it has done that, and meanwhile does not write the table.  The
source's node writes each notice once.  From then on only the site changes it.
"""

from __future__ import annotations

import msgspec
from msgspec import Struct

from crdtsync.hub.spec import Addition
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

NOTICES = state.ROOT + "successor-notices/"  # + system/entity: a `Notice`


class Notice(Struct):
    """It is stored as a dict."""

    system: str
    entity: str  # that has ended
    source: str
    nodes: list[str]  # of the system
    number: int  # is higher for a later successor
    additions: list[Addition] | None  # of the source, from before.  None once the copy is prepared

    def save(self, store: State) -> None:
        store.rows.put(f"{NOTICES}{self.system}/{self.entity}", msgspec.to_builtins(self))

    def delete(self, store: State) -> None:
        store.rows.delete(f"{NOTICES}{self.system}/{self.entity}")


def has_notice(store: State, system: str, entity: str) -> bool:
    return f"{NOTICES}{system}/{entity}" in store.bucket


def is_behind(store: State, system: str) -> bool:
    """Return whether a site has yet to prepare a copy, and so has not taken the latest successors."""
    return any(row["additions"] is not None for _, row in store.rows.items(f"{NOTICES}{system}/"))


def unprepared_entities(store: State) -> set[str]:
    """Return the ended entities of which some site has yet to prepare its copy."""
    return {row["entity"] for _, row in store.rows.items(NOTICES) if row["additions"] is not None}


def own_notices(store: State) -> list[Notice]:
    """Return those for the systems of this node, the oldest first."""
    rows = (row for _, row in store.rows.items(NOTICES) if store.writer in row["nodes"])
    return sorted((msgspec.convert(row, Notice) for row in rows), key=lambda each: each.number)


def kept_additions(store: State) -> dict[str, list[Addition]]:
    """Return, by source, the earlier additions that this node has to run."""
    return {each.source: each.additions for each in reversed(own_notices(store)) if each.additions is not None}
