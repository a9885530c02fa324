"""A partition's part of a page of a stream, and its form between processes."""

from __future__ import annotations

import dataclasses
import time
from dataclasses import dataclass
from typing import Any

from crdtsync.hub.connector import Backlog, Event, Gap, Page
from crdtsync.hub.kit.packed import event_from_row, event_row
from crdtsync.hub.store import codec

UNPACKABLE = (TypeError, ValueError, RecursionError)  # what `codec.pack` raises
JOINED_EVENTS_MAX = 4000  # in a parcel that is joined from several


@dataclass(slots=True)
class Parcel:
    page: Page
    serial: int  # of the last parcel with events or gaps that the partition has got, this one included
    read_until: float | None  # every change that the system made before this time is in it, or in an earlier one

    def joined_with(self, later: Parcel) -> Parcel | None:
        """One parcel that has the effect of both, or None if they must be stored one after the other."""
        first, second = self.page, later.page
        # An empty page says that the stream has caught up, and a gap belongs between two events.
        are_plain = all(page.events and not (page.gaps or page.rescan) for page in (first, second))
        if not are_plain or first.acknowledges or len(first.events) + len(second.events) > JOINED_EVENTS_MAX:
            return None
        blocked = first.blocked if second.blocked is None else second.blocked
        page = dataclasses.replace(second, events=first.events + second.events, blocked=blocked)
        return Parcel(page, later.serial, self.read_until if later.read_until is None else later.read_until)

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
        return Parcel(page, row["serial"], None if row["age"] is None else time.time() - row["age"])


def _packable(event: Event) -> Event:
    if _can_pack([event.data, event.previous]):
        return event
    data = {name: value for name, value in event.data.items() if _can_pack([{name: value}])}
    reason = "The event has a value that is nested too deeply, or cannot be stored."
    return dataclasses.replace(event, data=data, previous=None, error=event.error or reason)


def _can_pack(row: list[Any]) -> bool:
    try:
        codec.pack([{"events": [row]}])  # as deep as in a call
    except UNPACKABLE:
        return False
    return True
