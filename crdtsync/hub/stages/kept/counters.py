"""Puts kept rows back so that their counters count once.  `records/returning.py` says how."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Connector, Result
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.records.returning import note_key
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.kept.pages import Row
from crdtsync.hub.store.state import State

Note = tuple[str, dict[str, Any]]  # its key in the store, and the counters by field


def note_for(route: Route | None, row: Row) -> Note | None:
    """Return the note for a row that is about to be inserted again, if the hub will read counters from it."""
    if route is None or not (route.two_way and route.exact and "sum" in route.rules.policies.values()):
        return None
    with suppress(Invalid):  # the row's event is quarantined, with the reason
        values = route.reading.read(row.data) or {}
        if counters := {name: value for name, value in values.items() if route.rules.policies.get(name) == "sum"}:
            return note_key(route, row.key), counters
    return None


def put_back(store: State, connector: Connector, flow: Flow, rows: Sequence[tuple[Any, Note | None]]) -> list[Result]:
    """Put back contents, each of which comes with its note.  The notes are on disk before the log can show a row."""
    if notes := dict(note for _, note in rows if note):
        for key, counters in notes.items():
            store.rows.put(key, counters)
        store.node.sync()
    results = connector.put_back(flow, [content for content, _ in rows]) if rows else []
    for (_, note), result in zip(rows, results, strict=True):
        if note and result.status != "ok":
            store.rows.delete(note[0])
    return results
