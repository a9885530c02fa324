"""An operator's request that every hub read its file again, and the outcome that each reports in its heartbeat."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

REQUEST = state.ROOT + "reload"  # the id of the last request


class Outcome(msgspec.Struct):
    """Says how a hub's last reload went.  It has no text of the file."""

    request: str  # the last one that the hub has seen
    state: str  # `started` (it has had no reload), `reloading`, `applied` or `refused`
    path: str
    digest: str  # of the file that the hub runs, without what may differ between nodes
    changes: list[str] = []
    error: str = ""

    def with_state(self, state: str, error: str = "") -> Outcome:
        return msgspec.structs.replace(self, state=state, changes=[], error=error)

    def as_row(self) -> dict[str, Any]:
        return msgspec.structs.asdict(self)

    @classmethod
    def of_heartbeat(cls, beat: Mapping[str, Any]) -> Outcome | None:
        """Return None for a partition, and for a heartbeat that release 0.4 or earlier has left."""
        return msgspec.convert(beat["reload"], cls) if "reload" in beat else None


def request(store: State) -> str:
    """Store a request, and return its id."""
    id = store.clock.unique_id()
    store.rows.put(REQUEST, id)
    store.node.sync()
    return id


def last_request(store: State) -> str:
    id: str = store.rows.get(REQUEST, "")
    return id
