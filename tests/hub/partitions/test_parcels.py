"""Parcels that wait for a partition go together, if that has the same effect."""

from __future__ import annotations

import threading

import pytest

from crdtsync.hub.connector import Event, Gap, Page
from crdtsync.hub.stages.partitions.dispatcher import _Courier
from crdtsync.hub.stages.partitions.parcels import JOINED_EVENTS_MAX, Parcel


def page(*ids, acknowledges=False, **fields):
    return Page([Event("orders", {"id": id}) for id in ids], acknowledges=acknowledges, **fields)


def test_joined_parcel_has_all_events_and_the_later_state():
    first = Parcel(page(1, 2, position=2, unfinished=True, blocked={"orders": "why"}), 7, 100.0)
    second = Parcel(page(3, position=3, acknowledges=True), 8, None)
    joined = page(1, 2, 3, position=3, acknowledges=True, blocked={"orders": "why"})
    assert first.joined_with(second) == Parcel(joined, 8, 100.0)


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (page(1, acknowledges=True), page(2)),
        (page(1), page()),
        (page(1), page(2, gaps=[Gap("lost")])),
        (page(1, rescan=True), page(2)),
        (page(*range(JOINED_EVENTS_MAX)), page(0)),
    ],
)
def test_parcels_stay_apart(first, second):
    assert Parcel(first, 1, None).joined_with(Parcel(second, 2, None)) is None


class SlowPartition:
    def __init__(self):
        self.offers, self.has_begun, self.may_finish = [], threading.Event(), threading.Event()

    def offer(self, session, parcel):
        self.offers.append([event.data["id"] for event in parcel.page.events])
        self.has_begun.set()
        return self.may_finish.wait(60)


class EndlessPatience:
    def is_over(self):
        return False


def test_courier_joins_what_has_come_while_the_partition_was_busy():
    partition, stages, patience = SlowPartition(), [], EndlessPatience()
    courier = _Courier(0, partition, "session", 0, 0, stages.append)
    courier.send(page(1), None, patience)
    assert partition.has_begun.wait(60)
    for later in (page(2), page(3), page(4, gaps=[Gap("lost")])):
        courier.send(later, None, patience)
    partition.may_finish.set()
    courier.wait(patience, until_empty=True)
    courier.stop()
    assert partition.offers == [[1], [2, 3], [4]]
    assert stages == ["sent"] * 4 + ["done"] * 4
