"""Streams stand back between two large deliveries, but never while the delivery loop writes or rests."""

from types import SimpleNamespace

from crdtsync.hub.stages.core.signals import Backpressure
from crdtsync.hub.stages.outbound import loop
from crdtsync.hub.stages.outbound.batches import Batch
from crdtsync.hub.stages.outbound.delivery import Delivery
from tests.hub.gate.site import Site, insert
from tests.hub.whole_databases.databases import SQLite


def test_a_turnaround_that_does_not_end_holds_the_streams_only_once():
    backpressure = Backpressure()
    backpressure.begin_turnaround(SimpleNamespace(name="out"))
    assert [wait.signal.is_set for wait in backpressure.await_turnarounds()] == [False]
    assert [wait.signal.is_set for wait in backpressure.await_turnarounds()] == [True]


def test_only_a_large_batch_holds_the_streams_and_only_until_the_next_write_or_rest(hub, tmp_path, monkeypatch):
    site = Site(hub, SQLite(tmp_path / "erp.db"), SQLite(tmp_path / "shop.db")).filled(1, directions=("both", "both"))
    steps, write, confirm = [], Batch.write, Delivery.confirm

    def note(step, delivery):
        steps.append((step, next(delivery.worker.context.backpressure.await_turnarounds(), None) is not None))

    def noted_write(batch, connector):
        for part in batch.parts.values():
            if part.items:
                note("write", part.delivery)
        write(batch, connector)

    def noted_confirm(delivery, *arguments):
        deliveries.append(delivery)
        note("confirm", delivery)
        return confirm(delivery, *arguments)

    deliveries = []
    monkeypatch.setattr(loop, "LARGE_BATCH", 10)
    monkeypatch.setattr(Batch, "write", noted_write)
    monkeypatch.setattr(Delivery, "confirm", noted_confirm)
    for ids, is_large in (range(10, 30), True), (range(30, 33), False):
        steps.clear()
        insert(site.erp, ids)
        site.await_equal()
        site.verify()
        note("rest", deliveries[-1])
        assert steps == [("write", False), ("confirm", is_large), ("rest", False)]
