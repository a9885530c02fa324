"""Two rows of a system can have one key for a while, as when one statement shifts keys that are unique only at commit.

The events are then "1 becomes 2" and "2 becomes 3", and the second is about the row that had 2 first.  `Overlaps` keeps
the record under 2 alive where a change of key is a deletion and a creation.  A rename parks it instead.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from crdtsync.hub.config.routes import Route
from crdtsync.hub.mapping.pages import Arrival, Invalid, Reading
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.store import state
from crdtsync.hub.store.links import assumptions, corrections
from crdtsync.hub.store.links.edit import ACCUMULATING, EXISTS, UNKNOWN, Edit, Snapshot
from crdtsync.hub.store.links.link import Link

ROWS_MAX = 4  # that are remembered under one key, beside the newest


def is_news(route: Route, link: Link, arrival: Arrival) -> bool:
    """Whether an event follows all that a link has seen.  Only an exact log never gives two changes one version."""
    return bool(arrival.version > link.version or (arrival.version == link.version and not route.exact))


def likeliest(route: Route, reading: Reading, rows: Sequence[tuple[str, Snapshot]]) -> int:
    """The index of the row that an event is about: the first of those that are most like its data.

    `rows` are what the system had, each with the key of its record.
    """
    try:
        values = reading.values or route.mapper.read(reading.arrival.event.data) or {}
    except Invalid:
        return 0
    seal = route.mapper.fields.comparable
    scores = [
        sum(known.get(name, UNKNOWN) == value for name, value in seal(key, values, known).items())
        for key, known in rows
    ]
    return scores.index(max(scores))


def note_survivor(route: Route, record: Record, arrival: Arrival) -> None:
    """A deletion has removed another row with the record's key.  After a crash it must not be taken for this one's."""
    record.rows[_survivor_key(route, record)] = arrival.version


def has_survived(work: Work, route: Route, record: Record, arrival: Arrival) -> bool:
    """Whether a deletion is the repeat of one that `note_survivor` has noted."""
    if arrival.version != work.link(record, route.link_prefix).version:
        return False
    return bool(_stored(work, record, _survivor_key(route, record)) == arrival.version)


def rows_key(link_prefix: str, key: str) -> str:
    """Return the key of the stored row that holds the values of the earlier rows under a key."""
    return state.OVERLAPS + state.digest(link_prefix, key)


def newcomer_key(link_prefix: str, key: str) -> str:
    """Return the key under which a new row's values wait while the earlier row under its key is being renamed."""
    return rows_key(link_prefix, key) + "/newcomer"


def _survivor_key(route: Route, record: Record) -> str:
    return rows_key(route.link_prefix, record.key) + "/deleted"


def _stored(work: Work, record: Record, row_key: str) -> Any:
    return record.rows[row_key] if row_key in record.rows else work.get(row_key)


class Rest(NamedTuple):
    """What a key has once one of its rows has left."""

    snapshot: Snapshot
    is_newcomer: bool  # the row that stays is the one that came last
    earlier: Snapshot  # the row that leaves if that is so, and otherwise the one that stays


class Overlaps:
    """Remembers the rows of one flow whose keys other rows have taken.  They are stored together with the link."""

    def __init__(self, route: Route) -> None:
        self._route = route

    def arrive(self, work: Work, record: Record, reading: Reading) -> None:
        """A row has come to the record's key.  A new one may be a reload, so it counts only in its transaction."""
        arrival, event = reading.arrival, reading.arrival.event
        link = work.link(record, self._route.link_prefix)
        if link.exists and is_news(self._route, link, arrival) and not event.replaces:
            rows = [*self._earlier(work, record, arrival), dict(link.known)][-ROWS_MAX:]
            record.rows[self._rows_key(record)] = [event.transaction if reading.is_new_row else "", rows]

    def leave(self, work: Work, record: Record, reading: Reading) -> Snapshot | None:
        """A row has left the record's key, or was deleted.  Returns what the key has now, or None for a repeat."""
        route, arrival = self._route, reading.arrival
        if not is_news(route, work.link(record, route.link_prefix), arrival):
            is_repeat = not arrival.event.deleted or has_survived(work, route, record, arrival)
            return None if is_repeat else {EXISTS: False}
        rest = self.rest(work, record, reading)
        if rest is None:
            return {EXISTS: False}
        self._forget_one(work, record, reading)
        if not rest.is_newcomer:
            self.take_back(work, record, rest.earlier)
        if arrival.event.deleted:
            note_survivor(route, record, arrival)
        return rest.snapshot

    def rest(self, work: Work, record: Record, reading: Reading) -> Rest | None:
        """None if the row that leaves was the only one."""
        if not (earlier := self._earlier(work, record, reading.arrival)):
            return None
        rows, leaving = self._all(work, record, reading, earlier)
        is_newcomer = leaving < len(earlier)
        return Rest(rows[-1], True, rows[leaving]) if is_newcomer else Rest(earlier[-1], False, earlier[-1])

    def take_back(self, work: Work, record: Record, earlier: Snapshot) -> None:
        """The record stays with its earlier row, so the values of the row that came after it were no edits.

        The earlier ones get their former times back.  As new edits they would beat those of other systems.
        """
        link, policies = work.link(record, self._route.link_prefix), self._route.rules.policies
        for name, value in earlier.items():
            edit = link.edits.get(name)
            is_newcomers = edit is not None and edit.value == link.known.get(name) != value == edit.old
            if edit is not None and is_newcomers and policies.get(name) not in (*ACCUMULATING, "ledger"):
                assumptions.pass_over(link, {name: value})
                corrections.take_edit(link, name, Edit(edit.after, value, value, edit.after))
                record.touch([name])
                record.dirty[self._route.link_prefix] = self._route.rules

    def set_apart(self, work: Work, record: Record, old_key: str, rest: Rest, arrival: Arrival, key: str) -> None:
        """Take the values of the row that stays under `old_key` from a record, and keep them for the record `key`.

        Call it before a rename or a request for one, which is committed earlier than that record.
        """
        self.take_back(work, record, rest.earlier)
        record.rows[newcomer_key(self._route.link_prefix, old_key)] = [arrival.version, key, rest.snapshot]

    def take_newcomer(self, work: Work, old_key: str, arrival: Arrival) -> tuple[str, Snapshot] | None:
        """The record's key and the snapshot that were kept for this event.  They go when that record is stored."""
        row_key = newcomer_key(self._route.link_prefix, old_key)
        version, key, snapshot = work.get(row_key) or (None, "", {})
        if version != arrival.version:
            return None
        record = work.record(self._route.flow.entity, key)
        record.rows |= {row_key: None, self._rows_key(record): None}
        return key, snapshot

    def drop_newcomer(self, work: Work, old_key: str) -> None:
        """The record was not renamed after all."""
        work.late[newcomer_key(self._route.link_prefix, old_key)] = None

    def _forget_one(self, work: Work, record: Record, reading: Reading) -> None:
        rows, leaving = self._all(work, record, reading, self._earlier(work, record, reading.arrival))
        del rows[leaving]
        transaction, _ = _stored(work, record, self._rows_key(record))
        record.rows[self._rows_key(record)] = [transaction, rows[:-1]] if rows[:-1] else None

    def _all(self, work: Work, record: Record, reading: Reading, earlier: list[Snapshot]) -> tuple[list[Snapshot], int]:
        """All rows under the key, and the index of the one that the event is about."""
        rows = [*earlier, dict(work.link(record, self._route.link_prefix).known)]
        return rows, likeliest(self._route, reading, [(record.key, row) for row in rows])

    def _earlier(self, work: Work, record: Record, arrival: Arrival) -> list[Snapshot]:
        transaction, rows = _stored(work, record, self._rows_key(record)) or ("", [])
        return list(rows) if transaction in ("", arrival.event.transaction) else []

    def _rows_key(self, record: Record) -> str:
        return rows_key(self._route.link_prefix, record.key)
