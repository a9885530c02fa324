"""Replays a quarantined event with data that a person has corrected."""

from __future__ import annotations

import zlib
from dataclasses import replace
from typing import Any

from crdtsync.hub.connector import Event
from crdtsync.hub.kit import jsontext
from crdtsync.hub.mapping.values import plain
from crdtsync.hub.operations.errors import Rejected
from crdtsync.hub.operations.letters import replay_stored
from crdtsync.hub.operations.reading import Row
from crdtsync.hub.operations.views import stored_letter
from crdtsync.hub.records.display import shown
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.pieces import Reference
from crdtsync.hub.store.pii import is_sealed
from crdtsync.hub.store.state import State

AT_THE_SOURCE = "Correct it in its system, and drop this letter."


def obstacle(store: State, id: str) -> str:
    """Why a dead letter cannot be corrected, or "" if it can."""
    try:
        _event_of(stored_letter(store, id))
    except Rejected as error:
        return error.message
    return ""


def _event_of(row: Row) -> Event:
    """The event of a letter that can be corrected.  Raises Rejected for any other."""
    payload = row["payload"]
    if row["kind"] != "event":
        raise Rejected("A delivery has no event to correct. Edit its record, and replay it.")
    if is_sealed(payload):
        raise Rejected(f"The event may hold personal data, so it cannot be corrected here. {AT_THE_SOURCE}")
    if payload is None or Reference.parse(payload):
        raise Rejected(f"The event was not kept, or is too large to be corrected here. {AT_THE_SOURCE}")
    try:
        event = queues.unpack_event(payload[0])
    except (TypeError, ValueError, zlib.error):
        raise Rejected(f"Another version of crdtsync has written the event. {AT_THE_SOURCE}") from None
    if event.error:  # its connector has not found out what it is about
        raise Rejected(f"The event could not be read at all, so it cannot be corrected here. {AT_THE_SOURCE}")
    return event


def correct(store: State, id: str, payload: str, *, wait: float = 10) -> Row:
    """Replay an event with `payload`, a JSON object, as its data.  Returns what `letters.replay` does for one letter.

    If it fails again, `id` is that of the letter which now holds the corrected event.
    """
    row = stored_letter(store, id)
    event = _event_of(row)
    try:
        data = plain(jsontext.loads(payload))
    except ValueError as error:
        raise Rejected(f"The corrected payload cannot be read as JSON: {error}.") from None
    if not isinstance(data, dict):
        raise Rejected("The corrected payload must be a JSON object, with all fields of the event.")
    packed = queues.pack_event(replace(event, data=_with_types(data, event.data)))
    if len(packed) > queues.IN_ROW_BYTES_MAX:
        raise Rejected(f"The corrected event takes {len(packed):,} bytes; the limit is {queues.IN_ROW_BYTES_MAX:,}.")
    earlier = set(store.bucket.keys(state.DEAD_LETTERS))
    (outcome,) = replay_stored(store, [row | {"payload": [packed]}], wait=wait)
    if outcome["status"] == "replayed" and (again := _successor(store, row, earlier)):
        return {"id": again["id"], "status": "failed", "reason": again["reason"]}
    return outcome


def _with_types(corrected: Any, original: Any) -> Any:
    """Keep the original of each value that was left as it was shown, since JSON has no decimals, dates or bytes."""
    if isinstance(corrected, dict) and isinstance(original, dict):
        return {name: _with_types(item, original.get(name)) for name, item in corrected.items()}
    if isinstance(corrected, list) and isinstance(original, list):
        kept = [_with_types(item, before) for item, before in zip(corrected, original, strict=False)]
        return kept + corrected[len(kept) :]
    is_same = corrected == shown(original) and isinstance(corrected, bool) == isinstance(original, bool)
    return original if is_same else corrected


def _successor(store: State, row: Row, earlier: set[str]) -> Row | None:
    """The letter of an event without an id is named after its data, so a corrected one that fails gets a new name."""
    for key in set(store.bucket.keys(state.DEAD_LETTERS)) - earlier:
        found: Row | None = store.rows.get(key)
        if found and all(found[name] == row[name] for name in ("kind", "system", "time")):
            return found
    return None
