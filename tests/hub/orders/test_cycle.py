"""The guide's hub file, from a sale to its shipment."""

from decimal import Decimal

import pytest

import crdtsync.hub
from tests.hub.orders.cycle import DATABASES, HUB_FILE, eventually, letters, shipped


def test_the_guides_file_is_valid_as_it_stands():
    names = ("WOO_KEY", "WOO_KEY_SECRET", "WOO_WEBHOOK_SECRET", "SHOPIFY_CLIENT_ID", "SHOPIFY_CLIENT_SECRET")
    config = crdtsync.hub.parse(HUB_FILE, environment=dict.fromkeys(names, "secret"))
    assert len(config.flows_of("woo")) == len(config.flows_of("shopify")) == 8


@pytest.mark.parametrize("erp", DATABASES, indirect=True)
def test_orders_come_in_and_shipments_notes_and_cancellations_go_back(start, erp, shops):
    erp("INSERT INTO customers (email, first_name) VALUES ('ann@example.com', 'Ann')")
    erp("INSERT INTO orders (number, status) VALUES ('by phone', 'open')")
    erp("INSERT INTO order_lines (order_id, sku, quantity) VALUES (1, 'C', 99)")
    accounts = {name: shop.add_customer("Ann@example.com", "Ann", "Lee") for name, shop in shops.items()}
    running = start(shops)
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
        eventually(lambda: [status for (status,) in erp("SELECT status FROM orders ORDER BY id")][-1], "cancelled")
        assert shop.money_moved == 0
        assert len(shop.customers()) == 1

    assert len(erp.orders()) == 1 + 3 * len(shops)
    assert [email.lower() for email in erp.emails()].count("ann@example.com") == 1
    assert letters(running) == []
