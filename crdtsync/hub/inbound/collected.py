"""The main hub's stream of a system that the processes of its partitions read, in place of a connection of its own."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from crdtsync.hub.connector import Page
from crdtsync.hub.core.pipeline import Pipeline
from crdtsync.hub.inbound.backfills import Backfills
from crdtsync.hub.inbound.intake import Intake
from crdtsync.hub.inbound.streams import Method, PageReader
from crdtsync.hub.partitions.collector import collected_pages
from crdtsync.hub.partitions.dispatcher import Dispatcher
from crdtsync.hub.partitions.exchange import Exchange
from crdtsync.hub.tasks.worker import Worker


class CollectedReader(PageReader):
    def __init__(
        self,
        pipeline: Pipeline,
        system: str,
        intake: Intake,
        backfills: Backfills,
        dispatcher: Dispatcher,
        exchange: Exchange,
    ) -> None:
        super().__init__(pipeline, system, intake, backfills, {"stream"}, dispatcher)
        self._exchange = exchange
        self.reports_backlog = True  # so an empty page without one does not mean that it has caught up

    def _open(self, method: Method, position: Any, worker: Worker) -> Iterator[Page]:
        return collected_pages(self._exchange, position, worker)
