"""Delivers a flow of actions, once its sources have been read completely."""

from __future__ import annotations

from itertools import chain

from crdtsync.hub.commerce.actions.planner import ActionPlanner, Unfinished
from crdtsync.hub.commerce.actions.starts import is_backfilled, scanned_sources
from crdtsync.hub.config.routes import Route
from crdtsync.hub.core.pages import Item
from crdtsync.hub.core.pipeline import Pipeline
from crdtsync.hub.identity.restores import why_writes_wait
from crdtsync.hub.inbound.source import Source
from crdtsync.hub.logs import queues, verifications
from crdtsync.hub.outbound.backlog import Backlog
from crdtsync.hub.outbound.delivery import LINGER, Delivery
from crdtsync.hub.outbound.writer import Writer
from crdtsync.hub.store import state


class ActionDelivery(Delivery):
    def __init__(self, pipeline: Pipeline, route: Route, source: Source) -> None:
        super().__init__(pipeline, route, source)
        self._planner = self._actions = ActionPlanner(pipeline, route)
        self._writer = Writer(route.flow, self._planner, self.worker)
        self._sources = scanned_sources(pipeline, route.flow)

    def _is_held(self) -> bool:
        """After a gap in a source's log, a shipment may lack lines, or a restore may have brought it back."""
        store = self._pipeline.state
        return bool(why_writes_wait(self._pipeline, self._flow)) or any(
            not is_backfilled(store, source) or verifications.open_gap(store, source.flow.name) is not None
            for source in self._sources
        )

    def _follow(self, backlog: Backlog, requests: queues.Reader) -> None:
        store, lines, start = self._pipeline.state, self._actions.lines, self._actions.start
        if start.prepared != self.route.fingerprint:
            for _ in chain(lines.index_existing() if lines else (), self._actions.set_old_aside()):
                self._go_on()
            start.prepared = self.route.fingerprint
            store.rows.put(state.ACTIONS + self._flow.name, start)
        super()._follow(backlog, requests)

    def _serve(self, requests: queues.Reader) -> None:
        """Only the replay of a dead letter sends what the planner has held back."""
        entries = requests.take(self._flow.batch_size)
        self._serving = bool(entries)
        for force in (False, True):
            keys = [key for _, entry in entries if ("replay" in entry) == force for key in entry["keys"]]
            self._deliver(list(dict.fromkeys(keys)), force=force)
        requests.done(entries)

    def _plan(self, keys: list[str], force: bool) -> list[Item]:
        while True:
            self._go_on()
            try:
                return self._actions.plan(keys, force=force).items
            except Unfinished:
                self.worker.sleep(LINGER)
