"""A partition's stream: the parcels that the main hub sends, in place of a connection to the system."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from crdtsync import errors
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.rules.migrations.partitions import PartitionTracker
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import WAKE, Worker
from crdtsync.hub.stages.inbound.backfills import Backfills
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.stages.inbound.lost_deliveries import with_lost_deliveries
from crdtsync.hub.stages.inbound.streams import PageReader
from crdtsync.hub.stages.partitions.exchange import Exchange
from crdtsync.hub.stages.partitions.fetchers import is_shared, outlet_name
from crdtsync.hub.stages.partitions.inlet import Inlet
from crdtsync.hub.stages.partitions.parcels import Parcel
from crdtsync.hub.store import state
from crdtsync.hub.tasks.steps import Steps

SILENCE_SECONDS = 2.0  # after which the main hub's stream is taken to be failing


class ParcelReader(PageReader):
    def __init__(
        self, pipeline: Pipeline, system: str, intake: Intake, backfills: Backfills, exchange: Exchange
    ) -> None:
        super().__init__(pipeline, system, intake, backfills, {"stream"})
        self._exchange, self._serial_key = exchange, state.DISPATCHED + system
        self._reached_key = f"{self._serial_key}/reached"  # has the version of the last event that may be stored
        self._flows = {route.flow.name for route in intake.routes}
        self._serial = 0
        self._position: object = None

    def is_failing(self, stream: Worker) -> bool:
        return self._pipeline.clock.time() > stream.succeeded_at + SILENCE_SECONDS

    def stream(self, worker: Worker) -> Steps[None]:
        """A failure is the main hub's to report and to back off from, so the inlet stays open.

        It does in a pause too, for which the main hub first sends the rest of a source's transaction.
        """
        partition, session = self._pipeline.config.partition, ""
        tracker = worker.context.tracker(self._system)
        assert partition is not None and isinstance(tracker, PartitionTracker)
        self._serial = self._store.rows.get(self._serial_key, 0)
        inlet = Inlet(partial(self._progress, tracker))
        with self._fetching(partition, worker), self._exchange.serving(partition, self._system, inlet):
            while not worker.stopping:
                if (offer := inlet.take(WAKE)) is None:
                    continue
                try:
                    if offer.session != session:
                        self._position = self._begin("stream", worker)
                        worker.disconnect()
                    session = offer.session
                    yield from self._take(offer.parcel, tracker, worker)
                except errors.Closed:
                    raise
                except Exception as error:
                    worker.disconnect()
                    inlet.finish(worker.message_for(error))
                else:
                    inlet.finish()

    def _progress(self, tracker: PartitionTracker, namings: list[Any]) -> tuple[int, Any]:
        """See `Inlet.attach`."""
        if not tracker.take_namings(namings):
            raise Unavailable("It is starting again with the new names of a migration.")
        return self._serial, self._store.rows.get(self._reached_key)

    @contextmanager
    def _fetching(self, partition: int, worker: Worker) -> Iterator[None]:
        """If the stream is shared, this process reads a share of it meanwhile."""
        if not is_shared(self._pipeline.config, self._system):
            yield
            return
        exchange, name = self._exchange, outlet_name(self._system)
        with (
            exchange.fetchers.using(worker, self._pipeline.cipher) as fetcher,
            exchange.serving_outlet(partition, name, fetcher),
        ):
            yield

    def _take(self, parcel: Parcel, tracker: PartitionTracker, worker: Worker) -> Steps[None]:
        if parcel.findings is not None:
            tracker.take_findings(parcel.findings)
        page = dataclasses.replace(parcel.page, events=tracker.screen(parcel.page.events))
        if page.gaps:  # a partition numbers its own deliveries
            page = with_lost_deliveries(page, self._pipeline.config, self._store, self._system, worker)
            worker.disconnect()
        if page.blocked is not None:  # before its gaps, so that nothing verifies a table that is held
            self._note_blocked(worker, {flow: why for flow, why in page.blocked.items() if flow in self._flows})
        if page.events and self._transactions is not None:
            self._store.rows.put(self._reached_key, page.events[-1].version)
        self._position = yield from self._apply("stream", dataclasses.replace(page, acknowledges=False), self._position)
        if parcel.serial != self._serial:
            self._store.rows.put(self._serial_key, parcel.serial)
            self._serial = parcel.serial
            self._unsynced.add("stream")
        if page.acknowledges:
            self._sync("stream")
        self._note_progress(worker, page, parcel.read_until)
        worker.succeeded()
        self.unstarted.clear()
        if page.events:
            yield from worker.yield_to_critical()
