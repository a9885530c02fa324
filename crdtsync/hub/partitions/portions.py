"""What the main hub asks a fetcher for, what it gets, and their form between processes."""

from __future__ import annotations

import dataclasses
from dataclasses import dataclass
from typing import Any, NamedTuple

from crdtsync.hub.connector import Backlog, Event, Gap, Page
from crdtsync.hub.connectors.shared_streams import Places
from crdtsync.hub.kit.packed import event_from_row, event_row
from crdtsync.hub.partitions.divider import DividedPage
from crdtsync.hub.partitions.parcels import UNPACKABLE, Parcel
from crdtsync.hub.store import codec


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
