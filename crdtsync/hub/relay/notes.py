"""Checks a site's write of a note that all nodes share, such as the state of a join.

A site may only add what it has the right to say.  The office's row is put back in its bucket otherwise.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

import msgspec

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit import codec
from crdtsync.hub.records.joining import JOINS, Join, Joining
from crdtsync.hub.store import state
from crdtsync.hub.store.inventory.decisions import DECISIONS, Decisions
from crdtsync.hub.store.logs.heartbeats import NEWS_WANTED
from crdtsync.hub.store.state import State

AHEAD_SECONDS_MAX = 3600  # by which a site's clock may be ahead when it asks for news


class Notes:
    def __init__(self, hub: State, system: str, holds: Callable[[str, str], bool]) -> None:
        """`holds` says for an entity and a key whether the site has that record."""
        self._hub, self._system, self._holds = hub, system, holds

    def accepted(self, key: str, theirs: bytes | None, ours: bytes | None, routes: Mapping[str, Route]) -> bytes | None:
        """Return the office's note after the site's write.  Raises what a decoder does for a garbled one."""
        value = None if theirs is None else state.unpack_row(theirs)
        if key.startswith(JOINS):
            entity = key.removeprefix(JOINS)
            joining = Joining(entity, [route for route in routes.values() if route.flow.entity == entity])
            is_valid = joining.may_become(self._hub.rows.get, msgspec.convert(value, Join | None))
        elif key.startswith(DECISIONS):
            return ours and self._with_prepared_tables(ours, msgspec.convert(value, Decisions))
        elif key.startswith(NEWS_WANTED):
            is_valid = msgspec.convert(value, float) < self._hub.clock.time() + AHEAD_SECONDS_MAX
        elif key.startswith(state.LARGE):
            is_valid = value is True
        else:  # an id that it has drawn for a record.  The first one stays
            entity, _, record = key.removeprefix(state.IDS).split("/", 2)
            is_own = self._holds(entity, record) or record.startswith(f"{self._system}-")  # ahead of its new row
            is_valid = ours is None and type(value) is int and is_own
        return theirs if is_valid else ours

    def _with_prepared_tables(self, ours: bytes, theirs: Decisions) -> bytes:
        """The office makes all decisions.  A site only reports that it has prepared a table of its own."""
        decisions = msgspec.convert(state.unpack_row(ours), Decisions)
        for link, holder in decisions.holders.items():
            reported = theirs.holders.get(link)
            if holder.system == self._system and reported and reported.resumed_at == holder.resumed_at:
                holder.is_prepared |= reported.is_prepared
        return codec.pack(msgspec.to_builtins(decisions))
