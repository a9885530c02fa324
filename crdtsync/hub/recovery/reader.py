"""Stands in for the reader of a flow that is being recovered, so that the ordinary stages know nothing of gaps."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from typing import TYPE_CHECKING

from msgspec.structs import replace

from crdtsync.hub.config.routes import Route
from crdtsync.hub.mapping.pages import Finding, Origin, Reading
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.finder import RecoveringFinder
from crdtsync.hub.recovery.held_rows import ANSWERING, UNDECIDED
from crdtsync.hub.recovery.lost_time import OUTDATED
from crdtsync.hub.recovery.observer import ForgottenRows, Observer, is_observed
from crdtsync.hub.recovery.open_gaps import OpenGap, compared_gap, note_former_keys, note_lost_rows, open_gap
from crdtsync.hub.recovery.restored_tables import RestoredTable
from crdtsync.hub.rules.extension import Reader
from crdtsync.hub.stages.edits.records import RecordReader
from crdtsync.hub.store import state

if TYPE_CHECKING:
    from crdtsync.hub._native import SettledReader


class RecoveringReader:
    """Reads the records of one flow while it has a gap or held rows, or a restored hub has yet to read it again."""

    def __init__(self, reader: RecordReader, routes: Mapping[str, Route]) -> None:
        self._reader, self._route, self._flow = reader, reader.route, reader.route.flow
        self._readers = [one for one in routes.values() if one.flow.inbound and one.flow.entity == self._flow.entity]
        self._finder = RecoveringFinder(self._route, reader.finder)
        # The orders of a shop that is only read are taken before their copies are compared; see `rounds.py`.
        has_copies = any(one.two_way for one in self._readers)
        self._may_have_copies = has_copies and (self._route.two_way or not self._route.is_shop)

    def take(self, work: Work, reading: Reading) -> Finding:
        arrival, gap = reading.arrival, open_gap(work.state, self._flow.name)
        if gap and is_observed(self._route, gap):
            return self._observe(work, reading, gap)
        if gap and gap.may_hide_updates and self._deletes_unknown_row(work, reading):
            note_lost_rows(work.state, self._flow.name, gap, has_lost_rows=True)
            return self.take(work, reading)
        if cause := self._cause_of_whole_hold(work):
            return self._reader.take(work, reading, Observer(self._route, knows_base=not cause.lacks_base))
        if gap is None and (restore := _unanswered_restore(work, self._route)):
            finder = RestoredTable(self._route, self._reader.finder, restore, is_compared=True)
            return self._reader.take(work, reading, finder)
        if gap and gap.former_keys and self._awaits_joining(work, reading, gap):
            return reading.finding("ignored")  # the pass after the answer reads the row
        if work.cached(OUTDATED + self._flow.name) or (gap and gap.lacks_base):
            arrival.origin = replace(arrival.origin, follows_failure=True)
        if gap and gap.state_time and self._may_have_copies:
            return self._reader.take(work, reading, ForgottenRows(self._route, self._finder))
        return self._reader.take(work, reading, self._finder)

    def _observe(self, work: Work, reading: Reading, gap: OpenGap) -> Finding:
        if gap.has_gone_back and self._has_left_filter(work, reading):
            reading = _as_missing(reading)
        if not (gap.lacks_base or self._flow.is_keyless):
            finder = RestoredTable(self._route, self._reader.finder, gap, is_compared=False)
            return self._reader.take(work, reading, finder)
        if _is_plain_update(reading) and not Places(work, self._route).records_at(reading.key or ""):
            return reading.finding("ignored")  # the hub may have moved the row here, which the comparison finds out
        reading.arrival.origin = replace(reading.arrival.origin, is_compared=True)
        observer = Observer(self._route, has_gone_back=gap.has_gone_back, knows_base=not gap.lacks_base)
        return self._reader.take(work, reading, observer)

    def _cause_of_whole_hold(self, work: Work) -> OpenGap | None:
        """Without a key, a held row that changes would pass for a new one.  So the whole table waits for the answer.

        After the restore of a database, only its own table can have such rows.
        """
        if not (self._flow.is_keyless and self._route.two_way and work.cached(UNDECIDED + self._flow.entity)):
            return None
        if work.cached(ANSWERING) is not None:
            return None
        names = (each.flow.name for each in self._readers)
        gaps = (open_gap(work.state, name) or compared_gap(work.state, name) for name in names)
        return next((gap for gap in gaps if gap and gap.lacks_base), None) or compared_gap(work.state, self._flow.name)

    def _deletes_unknown_row(self, work: Work, reading: Reading) -> bool:
        """Such a row may be the new form of a known one, and so may the row that an update turns it into."""
        if not (reading.key and reading.arrival.event.deleted):
            return False
        return not work.link(work.record(self._flow.entity, reading.key), self._route.link_prefix).may_exist

    def _awaits_joining(self, work: Work, reading: Reading, gap: OpenGap) -> bool:
        """Return whether a logged update is about a new row that may be a missing one.  Follow it to another key."""
        arrival, key, former = reading.arrival, reading.old_key or reading.key, dict(gap.former_keys)
        if not (reading.key and key in former and arrival.is_logged_edit and arrival.event.type == "update"):
            return False
        if work.link(work.record(self._flow.entity, key), self._route.link_prefix).may_exist:
            return False
        if key != reading.key:
            former[reading.key] = former.pop(key)
            note_former_keys(work.state, self._flow.name, former)
        return True

    def _has_left_filter(self, work: Work, reading: Reading) -> bool:
        if reading.key is None or reading.values is not None or reading.values_error or reading.arrival.event.deleted:
            return False
        link = work.link(work.record(self._flow.entity, reading.key), self._route.link_prefix)
        return link.exists and link.outside is None

    def shortcut(self, work: Work, origin: Origin) -> SettledReader | None:
        """Return the compiled routine only if the gap cannot matter to a settled record."""
        if self._cause_of_whole_hold(work) or _unanswered_restore(work, self._route):
            return None
        if gap := open_gap(work.state, self._flow.name):
            has_rivals = len(work.entity(self._flow.entity).layout.links) > 1
            if self._route.two_way or gap.may_have_gone_back or (gap.hides_edits and has_rivals):
                return None
        return self._reader.shortcut(work, origin)


class RecoveringReaders:
    """Chooses the readers for the pages of one system."""

    def __init__(self, readers: Mapping[str, Reader], routes: Mapping[str, Route]) -> None:
        """`readers` are the ordinary ones by flow, and `routes` all of the hub."""
        self._readers, self._routes, self._recovering = readers, routes, dict[str, RecoveringReader]()

    def for_page(self, work: Work) -> Mapping[str, Reader]:
        """Return the readers by flow.  Without a recovery, they are the ordinary ones."""
        names = [
            key.removeprefix(prefix) for prefix in (state.GAPS, OUTDATED) for key in work.state.bucket.keys(prefix)
        ]
        if undecided := {key.removeprefix(UNDECIDED) for key in work.state.bucket.keys(UNDECIDED)}:
            names += [name for name in self._readers if self._routes[name].flow.entity in undecided]
        for name in names:
            if name not in self._recovering and isinstance(reader := self._readers.get(name), RecordReader):
                self._recovering[name] = RecoveringReader(reader, self._routes)
        chosen = {name: self._recovering[name] for name in names if name in self._recovering}
        return {**self._readers, **chosen} if chosen else self._readers


def _unanswered_restore(work: Work, route: Route) -> OpenGap | None:
    gap = compared_gap(work.state, route.flow.name) if work.cached(UNDECIDED + route.flow.entity) else None
    return gap if gap is not None and gap.has_gone_back else None


def _as_missing(reading: Reading) -> Reading:
    """The restore may have moved a row out of the flow's filter, so the row waits like one that it has removed."""
    arrival = reading.arrival
    event, origin = dataclasses.replace(arrival.event, deleted=True), replace(arrival.origin, kind="scan")
    return replace(reading, arrival=replace(arrival, event=event, origin=origin), filtered=False)


def _is_plain_update(reading: Reading) -> bool:
    """Return whether the application has changed a row, and has left its key as it was."""
    event = reading.arrival.event
    return event.type == "update" and bool(reading.key) and not (event.own or reading.old_key)
