"""The lines of an order: on which record each is booked, and when."""

import copy

import pytest

import crdtsync.hub
from crdtsync.hub import Event
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.state import REREADS
from tests.hub.clock import clock
from tests.hub.helpers import flow, ready, rows, until
from tests.hub.stock.shop import Shop, Webshop

FILE = (
    '[entities.item.fields]\nstock = "ledger"\n'
    '[systems.shop]\ntype = "tests.hub.stock.shop:Webshop"\npoll_interval = "1h"\n'
    + flow("shop", "in")
    + flow("shop", "in", 'movements = "stock"')
)


class Books:
    """A hub without threads, which gets the shop's events from the test."""

    def __init__(self, node, text=FILE):
        self.node, self.version = node, 0
        self.pipeline = Pipeline(node, crdtsync.hub.parse(text))
        self.intake = Intake(self.pipeline, "shop")

    def send(self, resource, data, **more):
        self.version += 1
        self.intake.apply([Event(resource, data, version=self.version, **more)], Origin("inbox", clock.time()))
        assert not list(self.pipeline.state.rows.items(state.DEAD_LETTERS))

    def product(self, id, sku, stock):
        self.send("products", {"sku": sku, "stock": stock}, ref=id, aliases=[id])

    def order(self, at=None, **line):
        self.send("orders", {"id": 1, "at": at or clock.time(), "lines": [{"id": 7, **line}]})

    def levels(self, *keys):
        return [self.node.map(f"item:{key}").ledger("stock").value for key in keys]


@pytest.fixture
def books(systems):
    systems["shop"] = Shop()
    with crdtsync.open(None) as node:
        yield Books(node)


def test_a_line_is_booked_on_the_first_record_that_holds_stock(books):
    books.product("parent", "TEE", 50)
    books.product("red", "TEE-RED", None)
    books.order(sku="TEE-RED", units=4, records=["red", "parent"])
    assert books.levels("TEE", "TEE-RED") == [46, 0]
    books.product("red", "TEE-RED", 9)  # the variation begins to manage its own
    books.order(sku="TEE-RED", units=3, records=["red", "parent"])
    assert books.levels("TEE", "TEE-RED") == [47, 9]


@pytest.mark.parametrize(("sku", "records"), [("TEE", ["unknown"]), (None, ["parent"])])
def test_a_line_needs_only_a_key_or_a_record(books, sku, records):
    books.product("parent", "TEE", 50)
    books.order(sku=sku, units=4, records=records)
    assert books.levels("TEE") == [46]


@pytest.mark.parametrize("order_first", [False, True])
def test_a_booked_line_is_the_same_line_under_another_key(systems, order_first):
    systems["shop"] = Shop()
    with crdtsync.open(None) as node:
        books = Books(node)
        books.product("1", "OLD", 50)
        books.order(sku="OLD", units=5, records=["1"])
        if order_first:
            books.order(sku="NEW", units=5, records=["1"])
        books.product("1", "NEW", 45)
        books.order(sku="NEW", units=5, records=["1"])
        assert books.levels("NEW") == [45]
        books.order(sku="NEW", units=0, records=["1"])
        assert books.levels("NEW") == [50]


def test_a_line_that_gets_another_product_moves(books):
    books.product("1", "A", 50)
    books.product("2", "B", 50)
    books.order(sku="A", units=5, records=["1"])
    books.order(sku="B", units=5, records=["2"])
    assert books.levels("A", "B") == [50, 45]


def test_a_count_between_a_sale_and_its_return_supersedes_only_the_sale(books):
    sold = clock.time() - 1000
    books.product("1", "A", 10)
    returns = [{"amount": 1, "at": sold + 1}, {"amount": 2, "at": clock.time()}]
    for _ in range(2):
        books.order(at=sold, sku="A", units=2, returns=returns)
        assert books.levels("A") == [12]
    books.order(at=sold, sku="A", units=0, returns=returns)
    assert books.levels("A") == [14]


def test_a_line_that_begins_to_take_stock_after_a_count_is_booked(books):
    ordered = clock.time() - 1000
    books.order(at=ordered, sku="A", units=0)
    books.product("1", "A", 10)
    books.order(at=ordered, sku="A", units=2)
    assert books.levels("A") == [8]


def test_a_return_counts_although_its_sale_is_older_than_the_retention(books):
    books.product("1", "A", 10)
    books.order(at=clock.time() - 40 * 86_400, sku="A", units=0, returns=[{"amount": 3, "at": clock.time()}])
    assert books.levels("A") == [13]


def test_a_document_that_was_posted_without_the_new_keys_is_not_booked_again(books):
    earlier = Books(books.node, FILE.replace('"stock"', '{ field = "stock", record = "", returns = "" }'))
    earlier.product("parent", "TEE", 50)
    earlier.product("red", "TEE-RED", None)
    line = {"sku": "TEE-RED", "units": 4, "records": ["red", "parent"], "at": clock.time()}
    line["returns"] = [{"amount": 1, "at": clock.time() + 1}]
    earlier.order(**line)
    books.version = earlier.version
    books.order(**line)
    assert books.levels("TEE", "TEE-RED") == [50, -4]


def test_a_file_that_reads_other_amounts_or_keys_gets_no_defaults_that_explain_the_usual_ones():
    text = FILE.replace('"stock"', '{ field = "stock", amount = "ordered" }\nkey = "barcode"')
    movements = crdtsync.hub.parse(text).flows[1].movements
    assert (movements.returns, movements.record, movements.at) == ("", "", "at")


def test_a_webhook_that_differs_from_the_polled_order_of_its_version_is_read_again(hub, systems, monkeypatch):
    shop = systems["shop"] = Shop()
    shop.add("A", 50)
    running = ready(hub(FILE))
    store, order = running.pipeline.state, shop.sell("A", 5)
    queues.put(store, queues.inbox("shop"), {"poll": True})
    until(lambda: running.node.get("item:A")["stock"] == 45)
    monkeypatch.setattr(Webshop, "poll", lambda *_: iter(()))  # polls no longer reach back to it
    same = copy.deepcopy(shop.orders[order])
    shop.orders[order].data["lines"][0]["units"] = 7
    for event in (same, shop.orders[order]):
        queues.put_events(store, "shop", [queues.pack_event(event)], None, received=clock.time())
    until(lambda: running.node.get("item:A")["stock"] == 43 and not rows(running, REREADS))
    assert shop.fetched == [order]
