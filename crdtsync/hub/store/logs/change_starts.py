"""Where in the change log each flow with `deliver = "changes"` begins.

It is stored before any task of the hub starts, so the flow misses nothing however late it first runs.
"""

from __future__ import annotations

import math
from contextlib import suppress
from datetime import datetime

from msgspec import Struct

from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State
from crdtsync.settings.durations import parse_duration

STARTS = state.ROOT + "flow-starts/"  # + flow
ERASURES = state.ROOT + "erasures/"  # + entity: an id that changes with each, so that flows drop what they have read


class Start(Struct, array_like=True):
    fingerprint: str  # of the flow
    since: str  # as in the hub file
    noted: float
    time: float  # the flow sends what was committed from then on
    has_cursor: bool = False  # the flow's cursor was set from this start


def time_of(since: str, now: float) -> float:
    """The time that a flow's `since` stands for.  Raises ValueError."""
    with suppress(ValueError, OverflowError):
        if since[4:5] != "-":
            if since[-1:].isalpha() and 0 <= (ago := parse_duration(since)) < math.inf:
                return now - ago
        elif (moment := datetime.fromisoformat(since.upper())).tzinfo and moment.timestamp() <= now:
            return moment.timestamp()
    raise ValueError('`since` must be a past time with an offset, such as "2026-01-31T09:30:00Z", or an age, as "2h".')


def load(store: State, flow: str, fingerprint: str) -> Start | None:
    row = store.rows.get(STARTS + flow)
    return Start(*row) if row is not None and row[0] == fingerprint else None


def note(store: State, flow: Flow, fingerprint: str, now: float) -> Start:
    """Store the start of a flow that is new, or has a new `since`.  One that has lost its `since` goes on."""
    start = load(store, flow.name, fingerprint)
    if start is None or flow.since not in ("", start.since):
        start = Start(fingerprint, flow.since, now, time_of(flow.since, now) if flow.since else now)
        store.rows.put(STARTS + flow.name, start)
    return start
