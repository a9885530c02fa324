"""The parts of a stream that pass between processes: parcels to the partitions, and portions from the fetchers."""

from __future__ import annotations

import dataclasses
import time
from dataclasses import dataclass
from typing import Any, NamedTuple

from crdtsync.hub.connector import Backlog, Event, Gap, Page
from crdtsync.hub.connectors.shared_streams import Places
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.packed import event_from_row, event_row
from crdtsync.hub.stages.partitions.divider import DividedPage

UNPACKABLE = (TypeError, ValueError, RecursionError)  # what `codec.pack` raises
JOINED_EVENTS_MAX = 4000  # in a parcel that is joined from several


@dataclass(slots=True)
class Parcel:
    """A partition's part of a page."""

    page: Page
    serial: int  # of the last parcel with events or gaps that the partition has got, this one included
    read_until: float | None  # every change that the system made before this time is in it, or in an earlier one
    findings: dict[str, Any] | None = None  # `Tracker.findings`, unless an earlier parcel has had the same

    def joined_with(self, later: Parcel) -> Parcel | None:
        """One parcel that has the effect of both, or None if they must be stored one after the other."""
        first, second = self.page, later.page
        # An empty page says that the stream has caught up, and a gap belongs between two events.
        are_plain = all(page.events and not (page.gaps or page.rescan) for page in (first, second))
        are_plain &= later.findings is None
        if not are_plain or first.acknowledges or len(first.events) + len(second.events) > JOINED_EVENTS_MAX:
            return None
        blocked = first.blocked if second.blocked is None else second.blocked
        page = dataclasses.replace(second, events=first.events + second.events, blocked=blocked)
        read_until = self.read_until if later.read_until is None else later.read_until
        return Parcel(page, later.serial, read_until, self.findings)

    def as_row(self) -> dict[str, Any]:
        """For `codec.pack`.  The time becomes an age, since the clocks of two machines differ."""
        page = self.page
        return {
            "events": list(map(event_row, page.events)),
            "position": page.position,
            "rescan": page.rescan,
            "gaps": [dataclasses.astuple(gap) for gap in page.gaps],
            "backlog": page.backlog and dataclasses.astuple(page.backlog),
            "blocked": None if page.blocked is None else dict(page.blocked),
            "acknowledges": page.acknowledges,
            "unfinished": page.unfinished,
            "serial": self.serial,
            "age": None if self.read_until is None else time.time() - self.read_until,
            "findings": self.findings,
        }

    def without_unpackable_values(self) -> Parcel:
        """The events that have any become dead letters, so that they hold up no others."""
        page = dataclasses.replace(self.page, events=list(map(_packable, self.page.events)))
        return dataclasses.replace(self, page=page)

    @staticmethod
    def from_row(row: dict[str, Any]) -> Parcel:
        page = Page(
            events=list(map(event_from_row, row["events"])),
            position=row["position"],
            rescan=row["rescan"],
            gaps=[Gap(*gap) for gap in row["gaps"]],
            backlog=row["backlog"] and Backlog(*row["backlog"]),
            blocked=row["blocked"],
            acknowledges=row["acknowledges"],
            unfinished=row["unfinished"],
        )
        read_until = None if row["age"] is None else time.time() - row["age"]
        return Parcel(page, row["serial"], read_until, row["findings"])


class Order(NamedTuple):
    """For the next portion.  With a new `epoch`, the fetcher starts again from `stored`."""

    epoch: int
    stored: Places


@dataclass(slots=True)
class Portion:
    """One page of one fetcher.  It may be applied only where the hub stands at `before`."""

    page: DividedPage  # without a position
    epoch: int
    before: Places  # of the shards in which it moves; None for one that is new
    after: Places  # of the same; None for one that is gone
    shards: dict[str, bool]  # see `SharedStream.shards`

    def packed(self) -> bytes:
        parts = [self.page.events, *self.page.shares]
        try:
            return self._packed_with(parts)
        except UNPACKABLE:
            parcels = (Parcel(Page(events), 0, None).without_unpackable_values() for events in parts)
            return self._packed_with([parcel.page.events for parcel in parcels])

    def _packed_with(self, parts: list[list[Event]]) -> bytes:
        rows = [list(map(_row_with_packed_data, events)) for events in parts]
        gaps = [dataclasses.astuple(gap) for gap in self.page.gaps]
        backlog = self.page.backlog and dataclasses.astuple(self.page.backlog)
        return codec.pack([rows, gaps, backlog, self.epoch, self.before, self.after, self.shards])

    @staticmethod
    def unpacked(packed: bytes) -> Portion:
        rows, gaps, backlog, *rest = codec.unpack(packed)
        own, *shares = (list(map(event_from_row, part)) for part in rows)
        page = DividedPage(own, gaps=[Gap(*gap) for gap in gaps], backlog=backlog and Backlog(*backlog), shares=shares)
        return Portion(page, *rest)


def _row_with_packed_data(event: Event) -> list[Any]:
    """So the main hub passes the data on without decoding it."""
    resource, data, *rest = event_row(event)
    return [resource, data if type(data) is bytes else codec.pack(data), *rest]


def _packable(event: Event) -> Event:
    if _can_pack([event.data, event.previous, event.old]):
        return event
    data = {name: value for name, value in event.data.items() if _can_pack([{name: value}])}
    reason = "The event has a value that is nested too deeply, or cannot be stored."
    return dataclasses.replace(event, data=data, previous=None, old=None, error=event.error or reason)


def _can_pack(row: list[Any]) -> bool:
    try:
        codec.pack([{"events": [row]}])  # as deep as in a call
    except UNPACKABLE:
        return False
    return True
