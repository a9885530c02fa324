"""Notes the counters of the deleted rows that an undo is putting back.

A database's log shows such a row like any new one, whose counters would be added to the record's.  But the undo, or
another database's kept row, may have given the record its total already.  The note lets the reader recognise the row.
"""

from __future__ import annotations

from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.records.joining import row_of
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.store import state

RETURNING = state.ROOT + "returning/"  # + entity/digest of link and key: the row's counters, by field


def note_key(route: Route, key: str) -> str:
    return f"{RETURNING}{route.flow.entity}/{state.digest(route.flow.link, key)}"


def take_note(work: Work, route: Route, record: Record) -> dict[str, Any]:
    """Return the counters with which the record's row was put back, if it was, and remove the note."""
    key = note_key(route, record.key)
    if counters := row_of(work.state, record, key):
        record.rows[key] = None
    return counters
