"""Merges stock: posts a system's new count to the record's ledger, and publishes the level.

Unlike the rest of the stage it writes to the store at once, since it needs the level that results.  A repeat of such a
write changes nothing.  Only the first count of a ledger waits for the commit, or a new record would show with nothing
but its stock.  So do the posts that it passes on from a former key.

A `nullable` ledger *ends* when a system changes its level to null.  The record then has null, until the next count.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from msgspec import Struct

from crdtsync.hub.config.routes import Route
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.records.departures import present_key
from crdtsync.hub.records.ledger_reads import LONG_AGO, counted_at, found_at, is_counted, level_of, note_found
from crdtsync.hub.records.merged import Winner, is_parking_key
from crdtsync.hub.records.record import Destination, FirstCount, PostedMovement, Record, Source
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.doubted_counts import DoubtedCounts, doubts_about
from crdtsync.hub.spec import STORE
from crdtsync.hub.stages.merge import tied_movements
from crdtsync.hub.stages.merge.candidates import Editor, candidates_of, set_winner
from crdtsync.hub.stages.merge.conflicts import Conflicts
from crdtsync.hub.stages.merge.policies import RESOLUTION, Candidate
from crdtsync.hub.store.links.edit import EXISTS, INITIAL, NEVER, TICK, UNKNOWN
from crdtsync.hub.store.logs.change_log import Movement

if TYPE_CHECKING:
    from crdtsync import Ledger

COUNT_SLACK = 2 * TICK  # by which a ledger's count may be later than its merge has dated it
AFTER_OWN_SALES = 0.9995  # s into a second.  A shop dates a sale at its start, or at its end


class LevelChange(Struct, gc=False):
    """A movement or a count, with the published levels before and after it."""

    source: Source
    movement: Movement
    old: int
    new: int


class Ledgers:
    """The ledger fields of one entity.  `routes` are the flows that read its records."""

    def __init__(self, fields: Fields, routes: list[Route], conflicts: Conflicts) -> None:
        self._specs, self._routes, self._conflicts = fields.entity.fields, routes, conflicts
        self._totals, self._doubted = fields.totals, DoubtedCounts(routes, conflicts)
        self._names, self._has_shops = fields.ledgers, any(route.offers for route in routes)
        # Those that open with the first level that a system reports.
        self._uncounted = {name for name in fields.ledgers if _opens_with_any_level(routes, name)}
        self._selling = {route.flow.link: route for route in routes if route.rules.history and not route.flow.counts}
        self._opening = [route for route in routes if route.flow.opening_count]
        self._uncounted.update(fields.ledgers if self._opening else ())

    def merge(
        self, work: Work, record: Record, names: Iterable[str], editors: list[Editor], stored: dict[str, Any]
    ) -> list[LevelChange]:
        """`stored` is the record's map.  Returns what has changed these ledgers' levels since the last merge."""
        return [each for name in names for each in self._merge(work, record, name, editors, stored.get(name, UNKNOWN))]

    def _merge(self, work: Work, record: Record, name: str, editors: list[Editor], level: Any) -> list[LevelChange]:
        """`level` is what the record's map has in the field, or UNKNOWN.  None is published before a count."""
        merged, stored = record.merged, work.state.bucket.map(record.name)
        ledger = stored.ledger(name)
        previous = record.cause.levels.get(name, self._last_level(record, name))
        counts, doubted = self._doubted.split(work, record, name, candidates_of(merged, editors, name))
        if self._follow_ending(work, record, name, counts):
            return []
        count = next((one for one in reversed(counts) if one.value is not None), None)
        self._note_posted_count(record, name, ledger, has_moved=level != previous)
        is_plain = name not in merged.winners and level is not UNKNOWN and not ledger.exists
        if name in record.first_counts:
            level = record.first_counts[name].level
        elif is_plain:  # it is the opening count
            stored.remove(name)
            merged.values.pop(name, None)
            if count is None and type(level) is int:
                count = _undated(STORE, STORE, level)
        if count is None and name in self._uncounted and not is_counted(record, name):
            count = self._opening_level(work, record, name)
        opening = self._level_in_place_of(work, record, name, count) if self._opening else None
        opening = opening or self._level_in_place_of_shops(record, name, count, ledger)
        count = opening or count
        moves = self._movements(work, record, name, previous, level)
        shown_at = None
        if count is not None and (opening or name not in merged.winners or count.time > merged.time_of(name) + TICK):
            source, is_found = _source_of_count(record, name, count), _is_found(count)
            shown_at = self._end_of_included_sales(work, record, name, count)
            count = count._replace(time=shown_at or (count.time if count.time > INITIAL else record.clock.time()))
            if is_plain:  # the map has just lost the value
                ledger.count(count.value, at=count.time)
            else:
                post_count(work, record, name, count.value, count.time)
            set_winner(record, name, count)
            if is_found:
                self._note_found(record, name)
            uncounted, level = level, level_of(work, record, name)
            if type(uncounted) is int:
                moves.append((source, Movement(name, level - uncounted, count.time, is_count=True)))
        if name not in merged.winners or type(level) is not int:
            return []
        self.publish(record, name, level)
        self._doubted.review(work, record, name, doubted)
        is_new_count = shown_at is None and any(movement.is_count for _, movement in moves)
        tied_movements.review(self._conflicts, record, name, self._specs[name], ledger, is_counted=is_new_count)
        return [] if previous is None else self._level_changes(name, previous, moves)

    def _end_of_included_sales(self, work: Work, record: Record, name: str, count: Candidate) -> float | None:
        """For a count that is a shop's own first level, a time between the sales that it includes and all later ones.

        A sale changes its product, so the level includes those up to the second of the product's last change.
        """
        if (route := self._selling.get(count.link)) is None:
            return None
        now = record.clock.time()
        if count.time > INITIAL:  # staff have switched tracking on
            return max(count.time, min(count.time // 1 + AFTER_OWN_SALES, now))
        history = work.link(record, route.link_prefix).history
        if name in record.merged.winners or not (history and history.moments) or history.moments[-1].time >= now // 1:
            return None
        return now // 1 - 1 + AFTER_OWN_SALES

    def _follow_ending(self, work: Work, record: Record, name: str, counts: list[Candidate]) -> bool:
        """End the ledger, or start it again, if its latest edit says so.  Returns whether it has no level now."""
        merged, has_ended = record.merged, record.merged.values.get(name, UNKNOWN) is None
        if not (has_ended or self._specs[name].nullable):
            return False
        last = next((one for one in reversed(counts) if one.value is not None or self._ends(record, name, one)), None)
        winner = merged.winners.get(name)
        # Otherwise a service or a person has counted since, or the edit that has ended the ledger is gone.
        stands = last is not None and (winner is None or winner.system == last.system or last.time >= winner.time)
        if has_ended:
            is_posted = counted_at(work, record, [name]) > merged.time_of(name) + COUNT_SLACK
            if is_posted or (last is not None and stands and last.value is not None):
                del merged.values[name], merged.winners[name]  # the next count is like the first
                record.merged_changed = True
        elif last is not None and stands and last.value is None:
            self._end(work, record, name, last)
        return merged.values.get(name, UNKNOWN) is None

    def _ends(self, record: Record, name: str, edit: Candidate) -> bool:
        """Whether a null has replaced a level, and is still there.  The hub sets it back unless it is `nullable`."""
        links = (record.links[route.link_prefix] for route in self._routes if route.flow.link == edit.link)
        return edit.old is not None and any(link.pending.get(name, link.known.get(name)) is None for link in links)

    def _end(self, work: Work, record: Record, name: str, edit: Candidate) -> None:
        stored, ended_at = work.state.bucket.map(record.name), max(edit.time, counted_at(work, record, [name]))
        if stored.value.keys() > {name}:  # an empty map would be a deleted record
            stored.remove(name)
        record.first_counts.pop(name, None)
        for slot in [each for each in record.merged.conflicts if each.partition("@")[0] == name]:
            self._conflicts.close(record, slot, "lapsed", None, reason="The stock is no longer tracked.")
        record.merged.values[name], record.merged.winners[name] = None, Winner(edit.system, ended_at)
        record.merged_changed = True

    def merge_movements(self, work: Work, record: Record) -> list[LevelChange] | None:
        """Like `merge`, if this unit's movements are all that has changed their ledgers.  Otherwise it does nothing."""
        merged, movements = record.merged, record.cause.movements
        changes: list[LevelChange] = []
        levels: dict[str, int] = {}
        for name in sorted({one.field for one in movements}):
            ledger = work.state.bucket.map(record.name).ledger(name)
            level, found = self._last_level(record, name), ledger.counted_at
            if level is None or found is None:
                return None
            counted = found.timestamp()
            own = [one for one in movements if one.field == name]
            if _needs_review(counted, max(merged.time, merged.time_of(name)), own):
                return None
            if merged.conflicts and any(one.at <= (m.since or 0) for m in doubts_about(record, [name]) for one in own):
                return None
            for one in own:
                if one.amount and one.at > counted:
                    old, level = self._published(name, level), level + one.amount
                    movement = Movement(name, one.amount, counted, False, one.reverses)
                    changes.append(LevelChange(one.source, movement, old, self._published(name, level)))
            if level != ledger.value:
                return None
            levels[name] = level
        for name, level in levels.items():
            self.publish(record, name, level)
        return changes

    def _note_posted_count(self, record: Record, name: str, ledger: Ledger, *, has_moved: bool) -> None:
        """A count that is in the ledger already: from a service, or from a flow with `movements.count`."""
        winners, source = record.merged.winners, record.cause.counts.get(name)
        if source is None and name in winners and (is_counted(record, name) or not has_moved):
            return
        if (at := ledger.counted_at) is not None and (name not in winners or at.timestamp() > LONG_AGO):
            counted = min(at.timestamp(), record.clock.time())  # a fast clock must not block other systems' counts
            winners[name], record.merged_changed = Winner(source.system if source else STORE, counted), True
            if source is not None and source.time <= INITIAL:
                self._note_found(record, name)

    def _note_found(self, record: Record, name: str) -> None:
        """Only `commerce/stock/first_levels.py` has a use for it, and it makes the record larger."""
        if self._has_shops:
            note_found(record, name)

    def open_total(self, work: Work, record: Record, name: str, plain: Any) -> str | None:
        """Count a first level that is only known in total on a location, and return the field of that.

        `plain` is what a service has put in the record's map.
        """
        part, count = self._totals[name][0], _undated(STORE, STORE, plain) if type(plain) is int else None
        if count is None and (count := self._opening_level(work, record, name)) is not None:
            route = next(route for route in self._routes if route.flow.link == count.link)
            part = route.offers[name].ledgers[0] if name in route.offers else part
            count = count if part in self._uncounted else None
        if count is None:
            return None
        post_count(work, record, part, count.value, now := record.clock.time())
        record.merged.winners[part] = Winner(count.system, now)
        self._note_found(record, part)
        return part

    def count(self, work: Work, record: Record, name: str, level: int, at: float) -> None:
        """Take a person's count.  Merge the record afterwards.

        That of a total counts the location that is furthest below 0, or else the first, so that the total results.
        """
        if name in self._totals:
            levels = {part: level_of(work, record, part) for part in self._totals[name]}
            name = min(levels, key=lambda part: min(levels[part], 0))
            level -= sum(levels.values()) - levels[name]
            record.cause.resolved.append(name)
        if (previous := self._last_level(record, name)) is not None:
            record.cause.levels[name] = previous
        post_count(work, record, name, level, at)
        record.merged.winners[name] = Winner(RESOLUTION, at)

    def forward(self, work: Work, record: Record) -> None:
        """Have the commit pass on what was posted to a key after its record had left, as by a till that was offline."""
        key, record.delete = present_key(work, record.entity, record.key, record.merged.version - 1), True
        if key != record.key and (work.record(record.entity, key).merged.exists or is_parking_key(key)):
            for name in self._names:  # also those that get their first post before the commit
                record.ledgers_to[name] = Destination(f"{record.entity}:{key}", self._totals.get(name, [name])[0])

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
        counted = counted_at(work, record, [name])
        posted = [
            (one.source, Movement(name, one.amount, counted, reverses=one.reverses))
            for one in cause.movements
            if one.field == name and one.at > counted
        ]
        rest = level - previous - sum(movement.amount for _, movement in posted)
        if name in cause.resolved:
            return [*posted, (cause.source, Movement(name, rest, counted, is_count=True))]
        if name in cause.counts:
            return [(cause.counts[name], Movement(name, rest, counted, is_count=True)), *posted]
        is_count = counted > max(record.merged.time, record.merged.time_of(name)) + COUNT_SLACK
        return [(Source(STORE, cause.stored_at), Movement(name, rest, counted, is_count)), *posted]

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
            link = work.link(record, route.link_prefix)
            if link.pending.get(EXISTS) is False or (link.intent and link.intent.values.get(EXISTS) is False):
                continue  # that level is of a row which the hub is deleting, or whose deletion has had no echo
            written = link.written.get(name)  # without a value, it stands for a column's default
            is_ours = written and (name in record.merged.winners or (route.exact and written.value is None))
            if (level := link.known.get(name)) is not None and not is_ours:
                return _undated(route.flow.system, route.flow.link, level)
        return None

    def _level_in_place_of(self, work: Work, record: Record, name: str, count: Candidate | None) -> Candidate | None:
        """The first level of a flow with `opening_count` replaces a count that a backfill has found.

        That count can be of any age, and which of the two systems is read first must not decide.
        """
        winner = record.merged.winners.get(name)
        if count is None or count.time > INITIAL or (winner is not None and winner.system != count.system):
            return None
        links = [(route.flow, work.link(record, route.link_prefix)) for route in self._opening]
        if any(link.intent is not None or link.written.keys() & {name, EXISTS} for _, link in links):
            return None  # the level there can be the hub's own, or that of a product which it has just created
        levels = (_undated(flow.system, flow.link, link.known.get(name)) for flow, link in links)
        return next((level for level in levels if level.value is not None), None)

    def _level_in_place_of_shops(
        self, record: Record, name: str, count: Candidate | None, ledger: Ledger
    ) -> Candidate | None:
        """The reverse, without `opening_count`: a database keeps its first level, even if a shop was read before it.

        The shop's level then differs from the ledger's, and a person is asked.
        """
        winner = record.merged.winners.get(name)
        if count is None or winner is None or winner.system == count.system or count.time > winner.time + TICK:
            return None
        routes = {route.flow.link: route for route in self._routes}
        if (route := routes.get(count.link)) is None or not found_at(record, [name]):
            return None
        is_shops = any(each.offers and each.flow.system == winner.system for each in self._routes)
        written = record.links[route.link_prefix].written.get(name)
        if not is_shops or route.offers or self._opening or (written and written.value is not None):
            return None
        if count.value not in (ledger.value, *(entry.get("level") for entry in ledger.entries[:1])):
            return count._replace(time=INITIAL)
        set_winner(record, name, count._replace(time=winner.time))  # they agree, and are not compared again
        return None

    def publish(self, record: Record, name: str, level: int) -> None:
        """A level below the field's `min` is published as that, and opens a conflict."""
        spec = self._specs[name]
        record.merged.values[name] = self._published(name, level)
        if record.merged.values[name] != level:
            self._conflicts.open(record, name, spec, "negative", [_undated("ledger", "", level)])
        else:
            self._conflicts.close(record, name, "lapsed", level, reason="The level has recovered.")


def _needs_review(counted: float, merged_until: float, movements: list[PostedMovement]) -> bool:
    """Whether a ledger's count may be new since the record's last merge, or may be tied with one of the movements."""
    if counted <= LONG_AGO:
        return False
    second = counted // 1
    for one in movements:
        if one.at // 1 == second and tied_movements.may_be_tied(one.at, counted):
            return True
    return counted > merged_until + COUNT_SLACK


def post_count(work: Work, record: Record, name: str, level: int, at: float) -> None:
    """`level_of` has the result."""
    ledger = work.state.bucket.map(record.name).ledger(name)
    if ledger.exists:
        record.first_counts.pop(name, None)
        ledger.count(level, at=at)
    else:
        record.first_counts[name] = FirstCount(level, at)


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


def _is_found(count: Candidate) -> bool:
    """A row whose very first level is 0 may have got it from its column's default."""
    return count.time <= INITIAL or (count.value == 0 and count.after == NEVER)


def _opens_with_any_level(routes: list[Route], name: str) -> bool:
    """Whether no system counts, or only those in which the hub inserts a shop's products and fills in their levels."""
    counting = [route for route in routes if _counts(route, name)]
    are_written = all(route.two_way and route.exact and route.mapper.sends(name) for route in counting)
    return not counting or (are_written and any(name in route.offers for route in routes))


def _counts(route: Route, name: str) -> bool:
    """Whether a change of the level in the flow's system is a stock-take, or rows of counts give the level."""
    if name in route.counted_by_rows:
        return True
    return route.rules.policies[name] == "ledger" and (not route.flow.map or name in route.flow.map)
