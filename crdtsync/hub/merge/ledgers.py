"""Merges stock: posts a system's new count to the record's ledger, and publishes the level.

Unlike the rest of the stage it writes to the store at once, since it needs the level that results.  A repeat of such a
write changes nothing.
"""

from __future__ import annotations

import time
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.links.edit import INITIAL, NEVER, TICK, UNKNOWN
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.merge.candidates import set_winner
from crdtsync.hub.merge.conflicts import Conflicts
from crdtsync.hub.merge.policies import Candidate
from crdtsync.hub.records.merged import Winner
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.spec import STORE


class Ledgers:
    """The ledger fields of one entity.  `routes` are the flows that read its records."""

    def __init__(self, fields: Fields, routes: list[Route], conflicts: Conflicts) -> None:
        self._specs, self._routes, self._conflicts = fields.entity.fields, routes, conflicts
        self._uncounted = {name for name in fields.ledgers if not any(_counts(route, name) for route in routes)}

    def merge(self, work: Work, record: Record, name: str, counts: list[Candidate], level: Any) -> None:
        """`level` is what the record's map has in the field, or UNKNOWN.  None is published before a count."""
        merged, stored = record.merged, work.state.bucket.map(record.name)
        ledger = stored.ledger(name)
        count = next((one for one in reversed(counts) if one.value is not None), None)
        if name not in merged.winners and (counted_at := ledger.counted_at) is not None:
            merged.winners[name] = Winner(STORE, counted_at.timestamp())
        if name not in merged.winners:
            if level is not UNKNOWN and not ledger.exists:  # a plain value: it is the opening count
                stored.remove(name)
                merged.values.pop(name, None)
                if count is None and type(level) is int:
                    count = _undated(STORE, STORE, level)
            if count is None and name in self._uncounted:
                count = self._opening_level(work, record, name)
        if count is not None and (name not in merged.winners or count.time > merged.time_of(name) + TICK):
            count = count._replace(time=count.time if count.time > INITIAL else time.time())
            ledger.count(count.value, at=count.time)
            set_winner(record, name, count)
            level = ledger.value
        if name in merged.winners and type(level) is int:
            self._publish(record, name, level)

    def _opening_level(self, work: Work, record: Record, name: str) -> Candidate | None:
        """Where no system counts, the first level that one reports is the opening count."""
        for route in self._routes:
            if (level := work.link(record, route.link_prefix).known.get(name)) is not None:
                return _undated(route.flow.system, route.flow.link, level)
        return None

    def _publish(self, record: Record, name: str, level: int) -> None:
        spec = self._specs[name]
        if spec.min is not None and level < spec.min:
            record.merged.values[name] = spec.min
            self._conflicts.open(record, name, spec, "negative", [_undated("ledger", "", level)])
        else:
            record.merged.values[name] = level
            self._conflicts.close(record, name, "lapsed", level, reason="The level has recovered.")


def _undated(system: str, link: str, level: Any) -> Candidate:
    return Candidate(system, link, INITIAL, level, None, NEVER)


def _counts(route: Route, name: str) -> bool:
    """Whether a change of the level in the flow's system is a stock-take."""
    return route.rules.policies[name] == "ledger" and (not route.flow.map or name in route.flow.map)
