"""Stands in for the reader of a flow that is being recovered, so that the ordinary stages know nothing of gaps."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from msgspec.structs import replace

from crdtsync.hub.config.routes import Route
from crdtsync.hub.mapping.pages import Finding, Origin, Reading
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.finder import RecoveringFinder
from crdtsync.hub.rules.extension import Reader
from crdtsync.hub.stages.edits.records import RecordReader
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import verifications
from crdtsync.hub.store.logs.lost_time import OUTDATED, lost_since

if TYPE_CHECKING:
    from crdtsync.hub._native import SettledReader


class RecoveringReader:
    """Reads the records of one flow while it has a gap, or a restored hub has yet to read it again."""

    def __init__(self, reader: RecordReader, routes: Mapping[str, Route]) -> None:
        self._reader, self._route, self._flow = reader, reader.route, reader.route.flow
        rivals = [each for each in routes.values() if each.flow.inbound and each.flow.entity == self._flow.entity]
        self._finder = RecoveringFinder(reader.route, rivals, reader.finder)

    def take(self, work: Work, reading: Reading) -> Finding:
        arrival, gap = reading.arrival, verifications.open_gap(work.state, self._flow.name)
        if lost_since(work.state.rows, self._flow.name) or (gap and gap.at_takeover):
            arrival.origin = replace(arrival.origin, follows_failure=True)
        if gap and self._may_follow_hidden_move(work, reading):
            return reading.finding("ignored")  # the comparison looks the move up, and then reads the row
        return self._reader.take(work, reading, self._finder)

    def _may_follow_hidden_move(self, work: Work, reading: Reading) -> bool:
        event = reading.arrival.event
        if event.type != "update" or event.own or reading.old_key or not reading.key:
            return False
        place = Places(work, self._route).get(reading.key)
        return bool(place.awaits and not place.records)

    def shortcut(self, work: Work, origin: Origin) -> SettledReader | None:
        """Return the compiled routine only if the gap cannot matter to a settled record."""
        if gap := verifications.open_gap(work.state, self._flow.name):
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
        for name in names:
            if name not in self._recovering and isinstance(reader := self._readers.get(name), RecordReader):
                self._recovering[name] = RecoveringReader(reader, self._routes)
        chosen = {name: self._recovering[name] for name in names if name in self._recovering}
        return {**self._readers, **chosen} if chosen else self._readers
