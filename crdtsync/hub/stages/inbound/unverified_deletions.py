"""Sets a burst of deletions aside as dead letters, where no verification could find them again after a decision."""

from __future__ import annotations

import dataclasses
import threading
from collections.abc import Collection, Sequence

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.stages.inbound.brakes import Brake
from crdtsync.hub.store.state import State

HELD = "The deletion waits for a person: "  # starts the `error` of such an event
ADVICE = (
    "To pass such deletions on, run `crdtsync hub dlq replay --all`, and to keep the records, drop the letters. "
    "If they are routine, set explicit_deletes_share = 0 and explicit_deletes_max = 0 in the flow."
)


class UnverifiedDeletions:
    """Serves the inbound flows of one system.  `recovery/gaps.py` has the brakes of those that are `verified`."""

    def __init__(self, config: HubConfig, store: State, routes: Sequence[Route], verified: Collection[str]) -> None:
        unverified = (each for each in routes if each.flow.name not in verified and _limits_deletions(each.flow))
        self._brakes = [Brake(config, store, route) for route in unverified]
        self._weighing = threading.Lock()

    def screen(self, events: list[Event]) -> list[Event]:
        """Return the events, with an error in those that are held back.  Raises Unavailable."""
        with self._weighing:
            for brake in (each for each in self._brakes if each.is_concerned_by(events)):
                if (held := brake.weigh(events)).events:
                    ids, error = set(map(id, held.events)), f"{HELD}{held.reason} {ADVICE}"
                    events = [dataclasses.replace(e, error=e.error or error) if id(e) in ids else e for e in events]
        return events


def _limits_deletions(flow: Flow) -> bool:
    deletes_records = flow.reads_deletes and not (flow.dry_run or flow.movements or flow.is_outbox)
    return deletes_records and bool(flow.explicit_deletes_max or flow.explicit_deletes_share)
