"""A shop in memory that keeps stock levels.  Its type is "tests.hub.stock.shop:Webshop".

A test decides when each webhook arrives.  Polls show an order only once some change of it is `lag` seconds old.
"""

import copy
import threading

from crdtsync.hub import Connector, Event, Page, Result, Table, Unavailable
from tests.hub import fakes
from tests.hub.clock import clock


class Shop:
    """Products by SKU and orders by id.  A level is `stock`, or an entry of `levels`."""

    def __init__(self, lag=0.0):
        self.lock, self.lag = threading.RLock(), lag
        self.products, self.orders = {}, {}  # their last events
        self.webhooks = []  # that have not been sent
        self.written = []  # (sku, level before, level after) of each write by the hub
        self.fetched = []
        self.lost_answers = self.lost_requests = 0
        self.is_searchable = True  # polls show orders
        self._version = 0
        self._answers = {}  # by the id of a write, as with an idempotency key

    def _save(self, table, resource, id, data):
        self._version += 1
        aliases = [f"product:{data['id']}"] if resource == "products" else []
        table[id] = Event(resource, data, time=clock.time(), version=self._version, ref=id, aliases=aliases)
        self.webhooks.append(copy.deepcopy(table[id]))

    def add(self, id, stock=None, **fields):
        self._save(self.products, "products", id, {"id": id, "sku": id, "stock": stock, **fields})

    def level(self, sku, location=""):
        data = self.products[sku].data
        return data["levels"][location] if location else data["stock"]

    def move(self, sku, amount, location=""):
        """As by staff."""
        with self.lock:
            data = copy.deepcopy(self.products[sku].data)
            (data["levels"] if location else data)[location or "stock"] += amount
            self._save(self.products, "products", sku, data)

    def sell(self, sku, units, location=""):
        with self.lock:
            self.move(sku, -units, location)
            id, line = str(len(self.orders) + 1), {"id": 1, "sku": sku, "units": units, "location": location}
            self._save(self.orders, "orders", id, {"id": id, "at": clock.time(), "lines": [line]})
            return id

    def cancel(self, id):
        with self.lock:
            data = copy.deepcopy(self.orders[id].data)
            for line in data["lines"]:
                self.move(line["sku"], line["units"], line["location"])
                line["units"] = 0
            self._save(self.orders, "orders", id, data)

    def take_webhooks(self, resource=""):
        with self.lock:
            taken = [event for event in self.webhooks if resource in ("", event.resource)]
            self.webhooks = [event for event in self.webhooks if resource not in ("", event.resource)]
            return taken

    def read(self, resource, id):
        event = copy.deepcopy((self.products if resource == "products" else self.orders)[id])
        event.current = True
        return event

    def write(self, write):
        """Levels are compared with those that the write is based on."""
        if write.id in self._answers:
            return copy.deepcopy(self._answers[write.id])
        sku = write.ref or write.key
        if sku not in self.products:
            self._save(self.products, "products", sku, {"id": sku, "sku": sku, "stock": None, **write.data})
            return Result(event=self.read("products", sku))
        data = self.products[sku].data
        present, known, wanted = _levels(data), _levels(write.known), _levels(write.changed)
        if any(present.get(place) != level for place, level in known.items()):
            return Result("stale", event=self.read("products", sku))
        self.written += [(sku, present.get(place), level) for place, level in wanted.items()]
        levels = {"levels": data.get("levels", {}) | write.changed["levels"]} if "levels" in write.changed else {}
        self._save(self.products, "products", sku, data | write.changed | levels)
        self._answers[write.id] = Result(event=self.read("products", sku))
        return copy.deepcopy(self._answers[write.id])

    def forget_answers(self):
        self._answers.clear()


def _levels(data):
    return ({"": data["stock"]} if "stock" in data else {}) | data.get("levels", {})


class Webshop(Connector):
    Settings = Table
    coarse_versions = True

    @classmethod
    def defaults(cls, flow):
        if "movements" not in flow:
            return {"resource": "products", "key": "sku", "map": {"stock": "stock"}, "counts": False}
        lines = {"lines": "lines", "amount": "units", "sign": -1, "at": "at"}
        more = {"record": "records", "returns": "returns", "location": "location"}
        return {"resource": "orders", "key": "sku", "movements": lines | more}

    @property
    def shop(self):
        return fakes.SYSTEMS["now"][self.system.name]

    def lag(self):
        return self.shop.lag

    def poll(self, position):
        shop = self.shop
        with shop.lock:
            visible = clock.time() - shop.lag if shop.is_searchable else 0
            orders = [shop.read("orders", id) for id, event in shop.orders.items() if event.data["at"] <= visible]
            products = [shop.read("products", sku) for sku in shop.products]
        yield Page([] if position is None else orders + products, "started")

    def scan(self, flow, position):
        shop = self.shop
        with shop.lock:
            events = [shop.read(flow.resource, id) for id in getattr(shop, flow.resource)]
        yield Page(events)

    def fetch(self, flow, refs):
        with self.shop.lock:
            self.shop.fetched += refs
            return [self.shop.read(flow.resource, ref) for ref in refs]

    def write(self, flow, writes):
        shop = self.shop
        with shop.lock:
            if shop.lost_requests:
                shop.lost_requests -= 1
                raise Unavailable("The request was lost.")
            results = [shop.write(write) for write in writes]
            if shop.lost_answers:
                shop.lost_answers -= 1
                raise Unavailable("The answer was lost.")
        return results
