"""The guide's hub file, from a sale to its shipment."""

import time
from decimal import Decimal
from functools import partial

import pytest

import crdtsync.hub
from crdtsync.hub.operations import check, reconcile, verify
from crdtsync.hub.stages.outbound.ordered import finder
from crdtsync.hub.stages.outbound.ordered.transaction import Transaction
from crdtsync.testing.woocommerce import WooCommerceStandIn
from tests.hub.orders.conftest import stocked
from tests.hub.orders.cycle import DATABASES, HUB_FILE, OPENS_ACCOUNTS, hub_file, letters, shipped
from tests.system.integration.waiting import eventually


def test_the_guides_file_is_valid_as_it_stands():
    names = ("WOO_KEY", "WOO_KEY_SECRET", "WOO_WEBHOOK_SECRET", "SHOPIFY_CLIENT_ID", "SHOPIFY_CLIENT_SECRET")
    config = crdtsync.hub.parse(HUB_FILE, environment=dict.fromkeys(names, "secret"))
    assert len(config.flows_of("woo")) == len(config.flows_of("shopify")) == 10


@pytest.mark.parametrize("erp", DATABASES, indirect=True)
def test_orders_come_in_and_shipments_notes_and_cancellations_go_back(start, erp, shops):
    erp("INSERT INTO customers (email, first_name) VALUES ('ann@example.com', 'Ann')")
    erp("INSERT INTO orders (number, status) VALUES ('by phone', 'open')")
    erp("INSERT INTO order_lines (order_id, sku, quantity) VALUES (1, 'C', 99)")
    accounts = {name: shop.add_customer("Ann@example.com", "Ann", "Lee") for name, shop in shops.items()}
    running = start(shops, OPENS_ACCOUNTS)
    erp.ship(1, "by hand", {"C": 99})
    erp.note(1, "for no shop")

    for size, (name, shop) in enumerate(shops.items(), 3):
        sale = shop.sell({"A": size, "B": 1}, customer=accounts[name])
        order = erp.await_order({"A": size, "B": 1})
        assert erp.buyer(order)[0] == 1
        assert Decimal(str(erp.column(order, "total"))) == Decimal("10.50") * (size + 1)

        shop.lose_answers(1)
        erp.ship(order, f"{name}-1", {"A": 1, "B": 1})
        eventually(lambda: shipped(shop, sale), [(f"{name}-1", {"A": 1, "B": 1})])  # noqa: B023
        erp.ship(order, f"{name}-2", {"A": size - 1})
        erp.note(order, "Left with a neighbour")
        eventually(lambda: erp.column(order, "status"), "shipped")  # noqa: B023
        eventually(lambda: shop.notes(sale), ["Left with a neighbour"])  # noqa: B023
        erp(f"UPDATE shipments SET tracking_number = '{name}-3' WHERE tracking_number = '{name}-2'")
        expected = [(f"{name}-1", {"A": 1, "B": 1}), (f"{name}-3", {"A": size - 1})]
        eventually(lambda: shipped(shop, None), expected)  # noqa: B023

        shop.refund(sale, {"A": 1})
        refunds = f"SELECT amount FROM refunds WHERE order_id = {order}"
        eventually(lambda: [float(amount) for (amount,) in erp(refunds)], [10.5])  # noqa: B023

        unwanted, withdrawn = shop.sell({"B": size}), shop.sell({"C": size})
        erp.cancel(erp.await_order({"B": size}))
        eventually(lambda: shop.order_status(unwanted), "cancelled")  # noqa: B023
        shop.cancel(withdrawn)
        eventually(partial(erp.column, erp.await_order({"C": size}), "status"), "cancelled")
        assert shop.money_moved == 0
        assert len(shop.customers()) == 1

    assert len(erp.orders()) == 1 + 3 * len(shops)
    assert [email.lower() for email in erp.emails()].count("ann@example.com") == 1
    assert letters(running) == []


REFUND_LINES = """
[entities.refund_line]
ids = "local"
foreign_keys = { refund_id = "refund", line_id = "order_line" }

[entities.product.fields]
stock = "ledger"

[[flows]]
system = "erp"
entity = "refund_line"
direction = "out"
resource = "refund_lines"

[[flows]]
system = ["woo", "shopify"]
entity = "refund_line"
direction = "in"
each = ["order.refunds", "lines"]

[[flows]]
system = ["woo", "shopify"]
entity = "product"
direction = "in"

[[flows]]
system = ["woo", "shopify"]
entity = "product"
direction = "in"
movements = "stock"

"""


@pytest.mark.long
def test_the_lines_of_refunds_come_in_beside_the_stock(start, erp, shops):
    erp("CREATE TABLE refund_lines (id INTEGER PRIMARY KEY, refund_id, line_id, quantity, restocked)")
    running = start(shops, ("[entities.note]", REFUND_LINES + "[entities.note]"))
    counted = int(time.time())  # WooCommerce would date a sale of this second before the opening count
    eventually(lambda: int(time.time()) > counted, True)
    for size, shop in enumerate(shops.values(), 3):
        shop.refund(shop.sell({"A": size, "B": 1}), {"A": size - 1})
    joined = "refund_lines r JOIN order_lines l ON l.id = line_id JOIN refunds f ON f.id = refund_id"
    query = f"SELECT sku, l.quantity, r.quantity FROM {joined} AND f.order_id = l.order_id ORDER BY 2"
    eventually(lambda: erp(query), [("A", 3, 2), ("A", 4, 3)])
    eventually(lambda: running.node.get("product:A")["stock"], 1_000_000 - 2)
    assert letters(running) == []


@pytest.mark.long
def test_edits_follow_and_the_operators_tools_find_nothing_wrong(start, erp, shops, woo, shopify, tmp_path):
    (tmp_path / "hub.toml").write_text(hub_file(erp, shops))
    running = start(shops, OPENS_ACCOUNTS)
    store = running.pipeline.state
    sale, draft = woo.sell({"A": 1, "B": 2}), woo.sell({"C": 7}, status="checkout-draft")
    shopify.sell({"C": 1}, customer=shopify.add_customer("di@example.com"))
    order = erp.await_order({"A": 1, "B": 2})
    woo.edit_order(sale, {"A": 0, "B": 3})
    assert erp.await_order({"B": 3}) == order
    erp.ship(erp.await_order({"C": 1}), "T", {"C": 1})
    eventually(lambda: erp("SELECT count(*) FROM orders WHERE status = 'shipped'"), [(1,)])
    eventually(lambda: len(woo.customers()), 1)
    assert len(erp.orders()) == 2

    assert [(each["flow"], each["drift"]) for each in verify.verify(store) if each["drift"] or each["repaired"]] == []
    compared = reconcile.Reconciler(store, running.config).with_store()
    assert [each for each in compared if each["different"] or each["error"]] == []
    assert [each for each in check.check(tmp_path / "hub.toml") if each["level"] == "error"] == []

    woo.delete_order(sale)
    woo.set_status(draft, "processing")
    erp.await_order({"C": 7})
    assert erp.orders()[order] == {"B": 3}
    assert letters(running) == []


@pytest.mark.long
@pytest.mark.parametrize("direction", ["both", "out"])
def test_no_transaction_of_the_first_copy_has_half_an_order(start, erp, woo, monkeypatch, direction):
    halves, write = [], Transaction.write

    def write_and_look(self, connector):
        write(self, connector)
        halves.extend(lines for lines in erp.orders().values() if len(lines) != 3)

    monkeypatch.setattr(Transaction, "write", write_and_look)
    monkeypatch.setattr(finder, "CHANGES_MIN", 10)
    for size in range(1, 121):
        woo.sell({"A": size, "B": 1, "C": 1})
    flows = '"order_line", "refund"]\ndirection = '
    running = start({"woo": woo}, (flows + '"both"', flows + f'"{direction}"\nbatch_size = 10'))
    eventually(lambda: sum(map(len, erp.orders().values())), 360)
    assert (halves, letters(running)) == ([], [])


@pytest.mark.long
def test_two_shops_have_the_same_order_number(start, erp, woo):
    with WooCommerceStandIn() as outlet:
        shops = {"woo": woo, "woo-2": stocked(outlet)}
        running = start(shops)
        sales = [shop.sell({"A": size}) for size, shop in enumerate(shops.values(), 1)]
        assert sales[0] == sales[1]
        for size in (1, 2):
            erp.ship(erp.await_order({"A": size}), f"T{size}", {"A": size})
        eventually(lambda: [shipped(shop, None) for shop in shops.values()], [[("T1", {"A": 1})], [("T2", {"A": 2})]])
        assert (len(erp.emails()), letters(running)) == (1, [])
        running.stop()
