"""The task of one system that previews its changed flows, and reviews the writes that their gates have withheld."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing

from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.records.claims import WITHHELD, table_id
from crdtsync.hub.safety.withheld import preview
from crdtsync.hub.safety.withheld.review import KINDS, Review
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import WAKE, Worker, WorkerContext
from crdtsync.hub.stages.gate import addresses
from crdtsync.hub.stages.inbound.source import Source
from crdtsync.hub.stages.outbound.delivery import Delivery, Interrupted
from crdtsync.hub.store.feeds import Changes
from crdtsync.hub.tasks.steps import Steps


class Gatekeeper:
    def __init__(
        self, pipeline: Pipeline, context: WorkerContext, system: str, source: Source, deliveries: Iterable[Delivery]
    ) -> None:
        self._pipeline, self._store, self._gaps = pipeline, pipeline.state, source.gaps
        self._reviews: dict[str, Review] = {}
        for each in deliveries:
            self._reviews[WITHHELD + table_id(each.route.flow)] = Review(pipeline, each, self._reviews.values())
        unaccepted = [flow.name for flow in self._gaps.unaccepted]
        self._previews = {
            name: preview.Preview(pipeline, pipeline.routes[name], can_list=name in source.verified)
            for name in unaccepted
        }
        lane = "" if self._previews else f"care/{system}"  # a preview reads a whole table in one step
        self.worker = Worker(context, f"gate/{system}", self._run, system, lane=lane)
        self.is_needed = bool(self._reviews or self._previews)
        self._lapse_outdated(system)

    def _lapse_outdated(self, system: str) -> None:
        """The questions about a table or a key that a flow no longer has."""
        withheld = set(self._store.bucket.keys(WITHHELD))
        flows = {flow.name: flow for flow in self._pipeline.config.flows_of(system)}
        for name in flows.keys() - self._previews.keys():
            preview.lapse(self._store, name)
        for row in flow_conflicts.open_conflicts(self._store, *KINDS):
            if row["flow"] in flows and WITHHELD + table_id(flows[row["flow"]]) not in withheld & self._reviews.keys():
                flow_conflicts.lapse(self._store, row["id"], "The flow has another table, key or direction.")

    def _run(self, worker: Worker) -> Steps[None]:
        with closing(Changes(self._store, WITHHELD, worker.woken)):
            reviews = [self._reviews[key] for key in self._store.bucket.keys(WITHHELD) if key in self._reviews]
            for review in reviews:
                if review.is_due():
                    review.run(lambda: worker.connector)
            for name, each in list(self._previews.items()):
                try:
                    if each.passes(lambda: worker.connector, self._go_on):
                        self._accept(name)
                except Interrupted:
                    return
            worker.succeeded()
            worker.disconnect()
            if reviews or self._previews:
                yield WAKE
            else:
                yield from worker.rest()

    def _go_on(self, _asked_system: bool) -> None:
        if self.worker.stopping:
            raise Interrupted

    def _accept(self, name: str) -> None:
        flow = self._pipeline.routes[name].flow
        del self._previews[name]
        addresses.accept(self._store, flow)
        if not any(self._pipeline.routes[other].flow.entity == flow.entity for other in self._previews):
            addresses.forget_former(self._store, flow)
        preview.lapse(self._store, name)
        self._gaps.start_reading(flow)
