"""Finds the runs that the hub no longer needs.

A run is what keeps its record from starting another, so it stays for as long as the record exists, and a while longer.
A record that uses the key after that is held; see `triggers.py`.  A failed run is never pruned, since its steps may
still be in effect.
"""

from __future__ import annotations

from itertools import islice

from crdtsync.hub.stages.sagas.runs import Run
from crdtsync.hub.stages.sagas.storage import SagaRows
from crdtsync.hub.store.former_keys import FORMER_KEYS
from crdtsync.hub.store.links.edit import NEVER
from crdtsync.hub.store.state import State
from crdtsync.support.clock import Clock

DAY = 86_400.0
KEPT_SECONDS = 30 * DAY  # after the deletion of its record
SLICE = 250


def may_be_pruned(deleted_at: float, now: float) -> bool:
    """Whether a record that was deleted at this time may have had a run that is gone.  Clocks may differ by a day."""
    return NEVER < deleted_at < now - KEPT_SECONDS + DAY


class Pruner:
    """It goes through the runs after each start, and then once a day."""

    def __init__(self, rows: SagaRows, clock: Clock) -> None:
        self._rows, self._clock = rows, clock
        self._after, self._next_sweep = "", 0.0

    def take(self) -> dict[str, Run]:
        """Return the expired runs of the next slice, by key."""
        now = self._clock.time()
        if now < self._next_sweep:
            return {}
        keys = list(islice(self._rows.keys(self._after), SLICE))
        if len(keys) < SLICE:
            self._after, self._next_sweep = "", now + DAY
        else:
            self._after = keys[-1]
        return {key: run for key in keys if (run := self._rows.run(key)) and _has_expired(run, now)}


class FormerKeysPruner:
    """A coordinator needs a record's former keys only until it has first looked at the record."""

    def __init__(self, store: State) -> None:
        self._store, self._after, self._next_sweep = store, "", 0.0

    def prune(self) -> None:
        """Remove the old rows of the next slice.  It goes through all of them once a day."""
        rows, now = self._store.rows, self._store.clock.time()
        if now < self._next_sweep:
            return
        keys = list(islice(rows.bucket.keys(FORMER_KEYS, self._after), SLICE))
        rows.delete_all(key for key in keys if rows.get(key, (None, now))[1] < now - KEPT_SECONDS)
        self._after, self._next_sweep = ("", now + DAY) if len(keys) < SLICE else (keys[-1], 0)


def _has_expired(run: Run, now: float) -> bool:
    is_settled = run.is_gone and run.shown_state in ("completed", "compensated", "skipped")
    return is_settled and run.deleted_at > NEVER and max(run.deleted_at, run.updated) < now - KEPT_SECONDS
