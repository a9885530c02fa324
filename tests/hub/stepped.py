"""A hub without tasks.  The test shows it events, has it plan, and gives it the answers to its writes."""

import itertools
from collections import Counter
from contextlib import contextmanager
from functools import partial

from crdtsync.hub import parse
from crdtsync.hub.connector import Event, Result
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.records.settled import COUNTERS_FORMAT
from crdtsync.hub.records.work import Work
from crdtsync.hub.runtime import requests
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.stages.outbound.missing_rows import MissingRows
from crdtsync.hub.stages.outbound.one_way import OneWay
from crdtsync.hub.stages.outbound.taken_keys import TakenKeys
from crdtsync.hub.stages.outbound.two_way import TwoWay
from crdtsync.hub.store import state
from tests.hub.clock import clock


@contextmanager
def stepped_hubs():
    """Yield a function that makes a `SteppedHub` from the text of a hub file, on the virtual clock."""
    with clock.made_virtual(), clock.open_node() as node:
        yield partial(SteppedHub, node)


class SteppedHub:
    """Its methods are about the entity `item` and the record K, unless they are given others."""

    def __init__(self, node, text):
        state.State(node).rows.put(state.FORMAT_KEY, COUNTERS_FORMAT)
        self.node, self._versions, self._text = node, itertools.count(1), text
        self.read_until = 0.0  # of all logs
        self.restart()

    def restart(self, text=None):
        self._text = text or self._text
        self.pipeline = Pipeline(self.node, parse(self._text))
        self.store, self._planners, self.missing_rows = self.pipeline.state, {}, {}

    def route(self, system):
        return self.pipeline.routes[f"{system}.item"]

    # -- reading

    def event(self, key="K", *, deleted=False, own=False, **values):
        clock.sleep(0.01)
        return Event("", {"id": key, **values}, deleted, time=clock.time(), version=next(self._versions), own=own)

    def show(self, system, *events):
        """Read the events as one page."""
        Intake(self.pipeline, system).apply(list(events), Origin("stream", clock.time()))

    def read(self, system, key="K", **row):
        self.show(system, self.event(key, **row))

    def erase(self, key="K"):
        requests.erase(self.pipeline, "item", key)

    def reach_end_of_logs(self):
        self.read_until = clock.time()

    def has_read_until(self, moment):
        return self.read_until >= moment

    # -- writing

    def planner(self, system):
        if system not in self._planners:
            route = self.route(system)
            self._planners[system] = self._two_way(route) if route.two_way else OneWay(self.pipeline, route)
        return self._planners[system]

    def _two_way(self, route):
        if not route.exact:
            return TwoWay(self.pipeline, route)
        missing = self.missing_rows[route.flow.system] = MissingRows(route.flow.system, self.has_read_until)
        taken = TakenKeys(route, self.has_read_until)
        return TwoWay(self.pipeline, route, missing=missing, has_read_until=self.has_read_until, taken_keys=taken)

    def plan(self, system, key="K", *, force=False):
        """Return the record's item, which counts as sent from now on, or None."""
        items = self.planner(system).plan([key], force=force).items
        self.planner(system).sending(items)
        return items[0] if items else None

    def answer(self, system, item, result):
        """Return the result that counts."""
        results = [result]
        self.planner(system).confirm([item], results, Counter())
        return results[0]

    def refuse(self, system, key="K", reason="No."):
        self.answer(system, self.plan(system, key), Result("rejected", reason))

    def deliver(self, system, key="K", *, echoes=True):
        """Have the system apply the record's write, and return that."""
        item = self.plan(system, key)
        event = self.event(key, deleted=item.write.deleted, own=True, **item.write.data)
        self.answer(system, item, Result(event=event))
        if echoes and self.route(system).two_way:
            self.show(system, event)
        return item.write

    # -- its state

    def record(self, key="K"):
        return self.store.bucket.get(f"item:{key}")

    def link(self, system, key="K"):
        work = Work(self.store, self.pipeline.layouts)
        return work.link(work.record("item", key), self.route(system).link_prefix)

    def letters(self):
        return [letter for _, letter in self.store.rows.items(state.DEAD_LETTERS)]
