"""What the hub has decided about an entity and its tables, and has to remember whatever its file says later.

`runtime/continuity.py` brings these rows up to date at every start.  An entity that has none, as in the state of
release 0.4.0, gets them from the description of the file with which the hub has last run.  Whose ids are an entity's
plain keys is stored apart, where that release reads it; see `rules/ids/origins.py`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import cached_property
from typing import Any

import msgspec
from msgspec import Struct

from crdtsync.hub.kit import expressions
from crdtsync.hub.kit.batching import chunks, grouped
from crdtsync.hub.spec import ROW, Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

DECISIONS = state.ROOT + "inventory/decisions/"  # + entity: its `Decisions`
OWN_ROWS = state.ROOT + "inventory/own-rows/"  # + digest of entity and link/key: see `note_own_rows`


class Copy(Struct):
    """Describes a table that the hub has written without reading it, and that has no links or outdated ones."""

    delivered_until: int = 0  # it has got every change with a lower version
    deletes: bool = True  # and those include the deletions


class Holder(Struct):
    """A table, or whatever else a system has the entity's records in."""

    system: str
    reader: str = ""  # the name of the flow that reads it in the last file, if any
    writer: str = ""  # likewise
    was_ever_read: bool = False
    was_read_completely: bool = False  # by a flow that a later file has changed or removed
    had_shared_keys: bool = False  # so its ids from that time are the keys of records
    had_ranges: bool = False  # so it keeps equal ids with the other such tables
    copy: Copy | None = None  # until all its rows have been read
    has_missed_changes: bool = False  # its system's stream has gone on without it
    resumed_at: float = 0  # when a file began to read it after one that did not, until all its rows have been read
    is_prepared: bool = False  # for that; see `stages/inbound/resumption.py`
    has_old_log: bool = False  # likewise: its stream may begin in the time when the table was a copy
    is_in_old_log: bool = False  # and has neither caught up since, nor brought an edit of the table
    places: str = ""  # the `Route.places` under which the hub has noted which of its rows are under other keys

    @property
    def is_read(self) -> bool:
        return bool(self.reader)

    @property
    def is_only_written(self) -> bool:
        return bool(self.writer) and not self.is_read


class Decisions(Struct):
    """Holds the decisions about one entity.  It is stored as a dict."""

    holders: dict[str, Holder] = {}  # by `Flow.link`
    has_local_ids: bool = False
    references: dict[str, str] = {}  # the fields that the file has declared to hold local ids, with their entities
    declared: list[str] | None = None  # the fields in `foreign_keys`.  None if no entity has had local ids
    key_references: list[str] | None = None  # of a table without a key: the fields that its records' keys begin with
    has_column_types: bool = False  # it has begun with `Flow.takes_column_types`

    def may_be_untranslated(self, field: str) -> bool:
        """Whether the field was copied as a number while any entity had local ids."""
        return self.declared is not None and field not in self.declared


def key_references(key: str | Sequence[str], mapped: Mapping[str, str]) -> list[str] | None:
    """`Decisions.key_references` for a flow's `key` and `map`."""
    if isinstance(key, str) or key[-1] != ROW:
        return None
    fields = {path: name for name, path in mapped.items()}
    return [fields.get(path) or (expressions.plain_path(path) or (path,))[0] for path in key[:-1]]


class Stored:
    """Reads the decisions of many entities."""

    def __init__(self, store: State) -> None:
        self._store = store

    def of(self, entity: str) -> Decisions:
        row = self._store.rows.get(DECISIONS + entity)
        return self._derived(entity) if row is None else msgspec.convert(row, Decisions)

    @cached_property
    def _last_file(self) -> dict[str, Any]:
        published: dict[str, Any] = self._store.rows.get(state.CONFIG, {"entities": {}, "flows": []})
        return published

    @cached_property
    def _last_flows(self) -> dict[str, list[dict[str, Any]]]:
        flows = (flow for flow in self._last_file["flows"] if not (flow["dry_run"] or flow["movements"]))
        return grouped((flow for flow in flows if flow.get("deliver", "state") == "state"), lambda flow: flow["entity"])

    def _derived(self, entity: str) -> Decisions:
        entities, links = self._last_file["entities"], self._store.links(entity).values()
        keys = entities.get(entity, {})
        has_origins = self._store.rows.get(state.IDS + entity) is not None
        found = Decisions(has_local_ids=keys.get("ids") == "local" if keys else has_origins)
        for link in (link for link in links if link.merged):
            found.holders[link.name] = Holder(link.system, was_ever_read=True, has_missed_changes=True)
        for flow in self._last_flows.get(entity, ()):
            holder = found.holders.setdefault(flow["link"], Holder(flow["system"]))
            holder.reader = flow["name"] if flow["direction"] != "out" else holder.reader
            holder.writer = flow["name"] if flow["direction"] != "in" else holder.writer
            holder.had_ranges = keys.get("ids") == "ranges"
            holder.has_missed_changes &= not holder.is_read
            holder.copy = Copy(deletes=flow["deletes"]) if holder.is_only_written else None
            found.key_references = key_references(flow["key"], flow["map"])
        for holder in found.holders.values():
            holder.had_shared_keys = not found.has_local_ids
        local = {name for name, each in entities.items() if each.get("ids") == "local"}
        found.references = {name: parent for name, parent in keys.get("foreign_keys", {}).items() if parent in local}
        found.declared = list(keys.get("foreign_keys", ())) if local else None
        return found


def load(store: State, entity: str) -> Decisions:
    return Stored(store).of(entity)


def save(store: State, entity: str, decisions: Decisions) -> None:
    if store.rows.get(DECISIONS + entity) != (row := msgspec.to_builtins(decisions)):
        store.rows.put(DECISIONS + entity, row)


def entities(store: State) -> list[str]:
    """Those that have stored decisions, or are in the last file."""
    stored = (key.removeprefix(DECISIONS) for key in store.bucket.keys(DECISIONS))
    return list(dict.fromkeys([*stored, *store.rows.get(state.CONFIG, {}).get("entities", ())]))


def holder_of(store: State, flow: Flow) -> Holder:
    """Call it after the start has stored the decisions."""
    row = store.rows.get(DECISIONS + flow.entity, {"holders": {}})["holders"].get(flow.link)
    return Holder(flow.system) if row is None else msgspec.convert(row, Holder)


def note_own_rows(store: State, entity: str, link: str, keys: Iterable[str]) -> None:
    """Under these keys, a copy has rows of its own, which the gate has not let the records replace."""
    prefix = _own_rows_prefix(entity, link)
    store.rows.delete_all(list(store.bucket.keys(prefix)))
    for some in chunks(keys):
        with store.bucket.batch():
            for key in some:
                store.rows.put(prefix + key, True)


def own_rows(store: State, flow: Flow, keys: Collection[str]) -> set[str]:
    """Those of the keys that `note_own_rows` was given."""
    rows = store.rows.packed(_own_rows_prefix(flow.entity, flow.link), keys)
    return {key for key, row in zip(keys, rows, strict=True) if row is not None}


def _own_rows_prefix(entity: str, link: str) -> str:
    return f"{OWN_ROWS}{state.digest(entity, link)[:12]}/"
