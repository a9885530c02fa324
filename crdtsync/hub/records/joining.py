"""The state with which the hub compares the opening values of counters that have `start = "shared"`.

A counter's *opening* in a database is its value at the start of that database's log.  The hub learns it much later,
and the record has moved on by then.  So while a database joins, each link notes what it has added since the join began.
The record's total without those amounts is what the opening is compared with.

Only a link's own node writes its rows, and the node that merges removes the openings that it has compared.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.records.record import Record
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

JOINS = state.ROOT + "joins/"  # + entity: a `Join`
OPENINGS = state.ROOT + "openings/"  # + entity/digest of link and key: by field, an `Opening` that awaits the merge
AMOUNTS = state.ROOT + "joins-added/"  # + the same: by field, what the link has added since the join began
REMOVED_AT_ONCE = 1000

GetRow = Callable[[str], Any]


class Join(NamedTuple):
    """Some databases have yet to be read for the first time."""

    since: float
    flows: list[str]  # that read them


class Opening(NamedTuple):
    value: Any
    is_counted: bool  # in the link's edit, since its node knew of no other value


def shared_counters(flow: Flow) -> list[str]:
    """Return the fields of a flow's entity whose equal openings count once."""
    return [name for name, field in flow.fields.items() if field.start == "shared"]


def row_key(prefix: str, route: Route, record: Record) -> str:
    """Return the key of a link's row under OPENINGS or AMOUNTS."""
    return f"{prefix}{record.entity}/{state.digest(route.flow.link, record.key)}"


def row_of(store: State, record: Record, key: str) -> dict[str, Any]:
    """Return such a row as the unit of work has left it."""
    return (record.rows[key] if key in record.rows else store.rows.get(key)) or {}


class Joining:
    """Keeps the `Join` of one entity."""

    def __init__(self, entity: str, routes: Sequence[Route]) -> None:
        self._entity = entity
        readers = (each for each in routes if each.flow.inbound and not (each.flow.dry_run or each.flow.movements))
        self.readers = [each for each in readers if shared_counters(each.flow)]

    def current(self, get: GetRow) -> Join | None:
        """Return the join that is under way, unless all systems but one were empty and there is nothing to compare."""
        if len(self.readers) < 2 or (row := get(JOINS + self._entity)) is None:
            return None
        join, unread = Join(*row), self._unread(get)
        read = (each.flow.name for each in self.readers if each.flow.name not in unread)
        empty = [name for name in read if name in join.flows and not (get(state.BACKFILLS + name) or {}).get("done")]
        return join if unread and len(self.readers) - len(empty) > 1 else None

    def refresh(self, store: State) -> None:
        """Begin, extend or end the join.  Call it before a system's first event, and after each backfill."""
        key, unread = JOINS + self._entity, self._unread(store.rows.get)
        join = Join(*row) if (row := store.rows.get(key)) else None
        if join is not None and set(unread).isdisjoint(join.flows):
            store.rows.delete(key)
            self._remove_amounts(store)
            join = None
        if unread and len(self.readers) > 1:
            if join is None:
                self._remove_amounts(store)  # which a crash or another node may have left
                join = Join(store.clock.time(), [])
            if new := [name for name in unread if name not in join.flows]:
                store.rows.put(key, [join.since, join.flows + new])

    def may_become(self, get: GetRow, new: Join | None) -> bool:
        """Return whether another node's `refresh` can have led to this."""
        unread, row = set(self._unread(get)), get(JOINS + self._entity)
        if row is None or unread.isdisjoint((join := Join(*row)).flows):
            return new is None or {*new.flows} <= {each.flow.name for each in self.readers}
        return new is not None and new.since == join.since and {*join.flows} <= {*new.flows} <= unread | {*join.flows}

    def has_unmerged_openings(self, store: State) -> bool:
        return next(store.bucket.keys(f"{OPENINGS}{self._entity}/"), None) is not None

    def _remove_amounts(self, store: State) -> None:
        for keys in chunks(store.bucket.keys(f"{AMOUNTS}{self._entity}/"), REMOVED_AT_ONCE):
            store.rows.delete_all(keys)

    def _unread(self, get: GetRow) -> list[str]:
        scanned = {each.flow.name: each.fingerprint for each in self.readers if each.exact and each.flow.backfill}
        return [name for name in scanned if (get(state.BACKFILLS + name) or {}).get("complete") != scanned[name]]
