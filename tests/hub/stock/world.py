"""A hub without threads, with shops and an ERP, on a clock that the test advances."""

import time
from collections import Counter

import crdtsync.hub
from crdtsync.hub import Event, Unavailable
from crdtsync.hub.commerce.stock.unexplained import Judge
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.operations import actions
from crdtsync.hub.records.work import Work
from crdtsync.hub.runtime import reconfiguration, requests
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.stages.outbound.two_way import TwoWay
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import queues
from tests.hub.helpers import flow, system

LAG = 60
ERP = (
    system("erp")
    + flow("erp", "in", 'resource = "items"\nkey = "sku"\nmap = { title = "title", stock = "stock" }')
    + flow("erp", "in", 'resource = "receipts"\nkey = "sku"\nmovements = { field = "stock" }')
)


def shop_flows(name, products="", orders=True):
    text = f'\n[systems.{name}]\ntype = "tests.hub.stock.shop:Webshop"\n' + flow(name, "both", products)
    return text + flow(name, "in", 'movements = "stock"') * orders


class Channel:
    """The hub's side of one shop.  It stands in for the `Source` that the judge asks."""

    def __init__(self, pipeline, name, shop):
        route = pipeline.routes[f"{name}.item.products"]
        self.shop, self.flow, self.connector = shop, route.flow, new_connector(pipeline.config, name)
        self.intake, self.writer = Intake(pipeline, name), TwoWay(pipeline, route)
        self.judge, self.polled_at = Judge(pipeline, route, self.writer.levels, self, lambda *_: True), 0

    def webhooks(self, resource=""):
        self.intake.apply(self.shop.take_webhooks(resource), Origin("inbox", time.time()))

    def poll(self):
        self.polled_at = time.time()
        for page in self.connector.poll("started"):
            self.intake.apply(page.events, Origin("poll", time.time()))

    def deliver(self, keys):
        """Returns whether it has sent anything."""
        plan = self.writer.plan(keys)
        if plan.refs or plan.catch_up:
            self.take_fetched(self.flow, self.connector.fetch(self.flow, plan.refs))
            plan = self.writer.plan(keys, earlier=plan)
        if not plan.items:
            return False
        try:
            results = self.connector.write(self.flow, [item.write for item in plan.items])
        except Unavailable:
            self.writer.unanswered(plan.items)
        else:
            self.writer.confirm(plan.items, results, Counter())
        return True

    def take_fetched(self, flow, events):
        self.intake.apply(events, Origin("poll", time.time(), flow.name))

    def orders_read_until(self, flow):
        return self.polled_at - self.shop.lag

    def read_orders_until(self, flow, moment):
        """The test decides when to poll."""


class World:
    def __init__(self, node, systems, monkeypatch, text):
        self.node, self._systems, self._now, self._version = node, systems, time.time() // 1, 0
        monkeypatch.setattr(time, "time", self._tick)
        self.restart(text)

    def _tick(self):
        self._now += 0.0001
        return self._now

    def sleep(self, seconds):
        self._now += seconds

    def restart(self, text=None):
        """With another file, all records are merged again, as in a hub."""
        self._text = text or self._text
        self.pipeline = Pipeline(self.node, crdtsync.hub.parse(self._text))
        self.store = self.pipeline.state
        reconfiguration.check(self.pipeline)
        reconfiguration.publish(self.pipeline)
        shops = [name for name in self.pipeline.config.systems if name != "erp"]
        self.channels = {name: Channel(self.pipeline, name, self._systems[name]) for name in shops}
        if text:
            self.merge()

    def keys(self):
        prefix = state.merged_prefix("item")
        return [key.removeprefix(prefix) for key in self.node.keys(prefix)]

    def merge(self):
        """Follow writes through the API, and carry out requests."""
        with self.pipeline.work() as work:
            for record in work.records("item", self.keys()):
                record.touch(None)
        for key, request in list(self.store.logs.items(f"{state.QUEUES}{queues.MERGE}/")):
            requests.carry_out(self.pipeline, request)
            self.store.logs.delete(f"{state.QUEUES}{queues.MERGE}/{key}")

    def erp(self, resource, *, baseline=False, event=None, **data):
        self._version += 1
        found = Event(resource, {"id": self._version, **data}, version=self._version, **(event or {}))
        origin = Origin("scan" if baseline else "stream", time.time(), baseline=baseline)
        Intake(self.pipeline, "erp").apply([found], origin)

    def deliver(self):
        for channel in self.channels.values():
            for _ in range(20):
                if not channel.deliver(self.keys()):
                    break
            else:
                raise AssertionError("the writes do not end")

    def step(self):
        """All that a hub does by itself, without a webhook."""
        for channel in self.channels.values():
            channel.poll()
            channel.deliver(self.keys())
            channel.judge.run(channel.connector)
        self.deliver()

    def sync(self):
        """All webhooks arrive, and the hub writes what is due."""
        for channel in self.channels.values():
            channel.webhooks()
        self.deliver()

    def wait(self):
        """Until a difference that the hub has seen is judged."""
        self.sleep(LAG + 1)
        self.step()

    def level(self, field="stock", key="A"):
        return Work(self.store).record("item", key).merged.values[field]

    def link(self, name, key="A"):
        work = Work(self.store)
        return work.link(work.record("item", key), state.link_prefix("item", f"{name}.products"))

    def conflicts(self, prefix=state.OPEN_CONFLICTS):
        found = (row for _, row in self.store.rows.items(prefix) if row["kind"] == "unexplained")
        return sorted(found, key=lambda row: row["time"])

    def verdicts(self):
        """(the side that has won, by how much the shop differed) for each closed conflict."""
        rows = self.conflicts(state.CLOSED_CONFLICTS)
        return [(row["winner"], row["sides"][0]["value"] - row["sides"][1]["value"]) for row in rows]

    def resolve(self, id, **choice):
        actions.resolve(self.store, id, by="ada", reason="checked", wait=0, **choice)
        self.merge()
        self.step()
