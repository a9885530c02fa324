"""Recognises two changes in a two-way database that the hub has caused, although the log does not mark them as its own.

As edits, they would spread to the other systems and replace what the application has written there.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.mapping.pages import FOLLOWS_RENAME, Arrival, Invalid, Reading, ReusedKey
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.stored import read_published
from crdtsync.hub.records.work import Work
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store.links.edit import EXISTS, NEVER


class MoveEffects:
    """What foreign keys and triggers do when the hub gives a row a new key.  Use it for each page, in order.

    A move has a transaction of its own.  SQLite names no transactions, but gives all changes of a statement one time.
    """

    def __init__(self, routes: Sequence[Route]) -> None:
        moving = (route for route in routes if route.two_way and route.exact and route.moves_rows)
        self._routes = grouped(moving, lambda route: route.flow.resource)
        self._reused: dict[tuple[str, float | None], tuple[ReusedKey, ...]] = {}  # see `Arrival.reused_keys`
        self._moves: set[tuple[str, float | None]] = set()  # the transactions and times of those in this page

    def look_at(self, events: Sequence[Event]) -> bool:
        """Returns whether the page may have any such effects."""
        if self._routes and events:
            continued = self._moves & {(events[0].transaction, events[0].time)}
            moves = (each for each in events if each.previous and each.own and _changes_key(each))
            self._moves = continued | {(each.transaction, each.time) for each in moves}
        return bool(self._moves) or (bool(events) and events[0].type == FOLLOWS_RENAME)

    def mark(self, work: Work, arrivals: Sequence[Arrival]) -> None:
        self._reused = {move: self._reused.get(move, ()) for move in self._moves}
        for event in (each.event for each in arrivals if each.event.own and _changes_key(each.event)):
            self._reused[event.transaction, event.time] += tuple(self._reused_keys(work, event))
        for arrival in arrivals:
            event = arrival.event
            arrival.follows_move = event.type == FOLLOWS_RENAME
            if not event.own and (event.transaction, event.time) in self._moves:
                arrival.follows_move = True
                arrival.reused_keys = self._reused[event.transaction, event.time]

    def _reused_keys(self, work: Work, move: Event) -> Iterator[ReusedKey]:
        before = move.data | (move.previous or {})
        for route in self._routes.get(move.resource, ()):
            try:
                old_key = route.mapper.key(before) or ""
            except Invalid:
                continue
            places = Places(work, route)
            if not (place := places.get(old_key)).vacated_by:
                continue
            holder = read_published(work.entity(route.flow.entity).row(old_key))
            is_spare = not holder.version  # the row has waited here, because another needed its key
            # The key's next record may still be on its way.  Only references from after the rename can mean it.
            since = NEVER if holder.exists or is_spare else places.get(place.records[0]).renamed_at
            changed = (value for name, value in move.data.items() if value != before[name])
            yield from (ReusedKey(value, place.vacated_by, since) for value in changed)


def _changes_key(event: Event) -> bool:
    return any(event.data.get(name, old) != old for name, old in (event.previous or {}).items())


class AddedNulls:
    """The NULL that a copy's row gets when the hub adds its model's new column.

    If the model has yet to get the row, the NULL is left out, so that the row gets the column's default there.
    """

    def __init__(self, config: HubConfig, routes: Sequence[Route], all_routes: Mapping[str, Route]) -> None:
        models = {route.flow.name: config.model_of(route.flow) for route in routes if route.flow.table_like}
        self._model_links = {flow: all_routes[model.name].link_prefix for flow, model in models.items() if model}

    def leave_out(self, work: Work, readings: Sequence[Reading]) -> None:
        copied = (each for each in readings if each.flow.name in self._model_links and each.key and each.values)
        for flow, some in grouped(copied, lambda each: each.flow.name).items():
            if any(map(_is_edit, some)):
                self._leave_out(work, some, self._model_links[flow])

    def _leave_out(self, work: Work, readings: Sequence[Reading], model_link: str) -> None:
        records, fields = work.entity(readings[0].flow.entity), dict[str, set[str]]()  # by key, as of each reading
        records.load([each.old_key or each.key or "" for each in readings])
        for reading in readings:
            key, values = reading.old_key or reading.key or "", reading.values or {}
            if _is_edit(reading):
                known = fields[key] if key in fields else set(read_published(records.row(key)).values)
                added = {name for name in values.keys() - known if values[name] is None} if known else set()
                if added and not work.link(records.record(key), model_link).known.get(EXISTS):
                    values = reading.values = {name: value for name, value in values.items() if name not in added}
                fields[reading.key or ""] = known | values.keys()
            else:
                fields[reading.key or ""] = set(values)


def _is_edit(reading: Reading) -> bool:
    return reading.arrival.event.type == "update" and not reading.arrival.event.own
