"""Merges stock: posts a system's new count to the record's ledger, and publishes the level.

Unlike the rest of the stage it writes to the store at once, since it needs the level that results.  A repeat of such a
write changes nothing.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any, NamedTuple

from crdtsync.hub.config.routes import Route
from crdtsync.hub.links.edit import INITIAL, NEVER, TICK, UNKNOWN
from crdtsync.hub.logs.change_log import Movement
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.merge.candidates import set_winner
from crdtsync.hub.merge.conflicts import Conflicts
from crdtsync.hub.merge.policies import RESOLUTION, Candidate
from crdtsync.hub.records.departures import present_key
from crdtsync.hub.records.merged import Winner, is_parking_key
from crdtsync.hub.records.record import Record, Source
from crdtsync.hub.records.work import Work
from crdtsync.hub.spec import STORE

if TYPE_CHECKING:
    from crdtsync import Ledger


class LevelChange(NamedTuple):
    """A movement or a count, with the published levels before and after it."""

    source: Source
    movement: Movement
    old: int
    new: int


class Ledgers:
    """The ledger fields of one entity.  `routes` are the flows that read its records."""

    def __init__(self, fields: Fields, routes: list[Route], conflicts: Conflicts) -> None:
        self._specs, self._routes, self._conflicts = fields.entity.fields, routes, conflicts
        self._uncounted = {name for name in fields.ledgers if not any(_counts(route, name) for route in routes)}

    def merge(self, work: Work, record: Record, name: str, counts: list[Candidate], level: Any) -> list[LevelChange]:
        """`level` is what the record's map has in the field, or UNKNOWN.  None is published before a count.

        Returns what has changed the level since the last merge.
        """
        merged, stored = record.merged, work.state.bucket.map(record.name)
        ledger = stored.ledger(name)
        previous = record.cause.levels.get(name, self._last_level(record, name))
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
        moves = self._movements(work, record, name, previous, level)
        if count is not None and (name not in merged.winners or count.time > merged.time_of(name) + TICK):
            source = _source_of_count(record, name, count)
            count = count._replace(time=count.time if count.time > INITIAL else time.time())
            ledger.count(count.value, at=count.time)
            set_winner(record, name, count)
            uncounted, level = level, ledger.value
            if type(uncounted) is int:
                moves.append((source, Movement(name, level - uncounted, count.time, is_count=True)))
        if name not in merged.winners or type(level) is not int:
            return []
        self._publish(record, name, level)
        return [] if previous is None else self._level_changes(name, previous, moves)

    def count(self, work: Work, record: Record, name: str, level: int, at: float) -> None:
        """Take a person's count.  Merge the record afterwards."""
        if (previous := self._last_level(record, name)) is not None:
            record.cause.levels[name] = previous
        work.state.bucket.map(record.name).ledger(name).count(level, at=at)
        record.merged.winners[name] = Winner(RESOLUTION, at)

    def forward(self, work: Work, record: Record, name: str) -> None:
        """Pass on what was posted to a key after its record had left, as by a till that was offline."""
        key, bucket = present_key(work, record.entity, record.key, record.merged.version - 1), work.state.bucket
        if key != record.key and (work.record(record.entity, key).merged.exists or is_parking_key(key)):
            add_entries(bucket.map(f"{record.entity}:{key}").ledger(name), bucket.map(record.name).ledger(name).entries)

    def _last_level(self, record: Record, name: str) -> int | None:
        """At the last merge, even if that was below the field's `min`."""
        level = self._conflicts.negative_level(record, name)
        if level is None and name in record.merged.winners:
            level = record.merged.values.get(name)
        return level if type(level) is int else None

    def _movements(
        self, work: Work, record: Record, name: str, previous: int | None, level: Any
    ) -> list[tuple[Source, Movement]]:
        """What has led from one level to the next.  What this unit of work has not posted came through the API."""
        cause = record.cause
        if previous is None or type(level) is not int or (level == previous and not cause.movements):
            return []
        counted = work.state.bucket.map(record.name).ledger(name).counted_at
        counted_at = counted.timestamp() if counted else 0
        posted = [
            (one.source, Movement(name, one.amount, counted_at, reverses=one.reverses))
            for one in cause.movements
            if one.field == name and one.at > counted_at
        ]
        rest = level - previous - sum(movement.amount for _, movement in posted)
        if name in cause.resolved:
            return [*posted, (cause.source, Movement(name, rest, counted_at, is_count=True))]
        is_count = counted_at > max(record.merged.time, record.merged.time_of(name)) + 2 * TICK
        return [(Source(STORE, cause.stored_at), Movement(name, rest, counted_at, is_count)), *posted]

    def _level_changes(self, name: str, level: int, moves: list[tuple[Source, Movement]]) -> list[LevelChange]:
        changes = []
        for source, movement in moves:
            if movement.amount:
                old, level = level, level + movement.amount
                changes.append(LevelChange(source, movement, self._published(name, old), self._published(name, level)))
        return changes

    def _published(self, name: str, level: int) -> int:
        least = self._specs[name].min
        return level if least is None else max(level, least)

    def _opening_level(self, work: Work, record: Record, name: str) -> Candidate | None:
        """Where no system counts, the first level that one reports is the opening count."""
        for route in self._routes:
            if (level := work.link(record, route.link_prefix).known.get(name)) is not None:
                return _undated(route.flow.system, route.flow.link, level)
        return None

    def _publish(self, record: Record, name: str, level: int) -> None:
        spec = self._specs[name]
        record.merged.values[name] = self._published(name, level)
        if record.merged.values[name] != level:
            self._conflicts.open(record, name, spec, "negative", [_undated("ledger", "", level)])
        else:
            self._conflicts.close(record, name, "lapsed", level, reason="The level has recovered.")


def add_entries(ledger: Ledger, entries: list[dict[str, Any]]) -> None:
    """Those of another ledger, with their ids and times."""
    for entry in entries:
        if "id" in entry:
            ledger.post(entry["id"], entry["amount"], at=entry["at"])
        else:
            ledger.count(entry["level"], at=entry["at"])


def _source_of_count(record: Record, name: str, count: Candidate) -> Source:
    """The event that brought a count, if this node has read it."""
    events = (event.source for event in record.cause.events if event.values.get(name) == count.value)
    return next(events, Source(count.system, max(count.time, 0)))


def _undated(system: str, link: str, level: Any) -> Candidate:
    return Candidate(system, link, INITIAL, level, None, NEVER)


def _counts(route: Route, name: str) -> bool:
    """Whether a change of the level in the flow's system is a stock-take."""
    return route.rules.policies[name] == "ledger" and (not route.flow.map or name in route.flow.map)
