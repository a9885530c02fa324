"""Fulfillment services, protected customer data, and the emails that Shopify sends for the hub."""

import pytest

from crdtsync.hub.connector import Unavailable
from tests.hub.connectors import shopify_support
from tests.hub.connectors.shopify_support import CUSTOMERS, MOVEMENTS, ORDERS, PRODUCTS, events, start, units, write
from tests.hub.connectors.test_shopify_orders import CANCELLATIONS, SHIPMENTS, about, customer, outcome, shipment

shop, connect = shopify_support.shop, shopify_support.connect
NOTIFIED = "\nnotify_customer = true"


@pytest.fixture
def order(shop):
    shop.add_product("A", "Anvil", "25.00", 10)
    shop.add_product("B", "Bell", "2.50", 10)
    return shop.sell({"A": 4, "B": 2}, customer=shop.add_customer("ada@example.com", "Ada"))


def messages(connector):
    return " ".join(problem.message for problem in connector.check())


def status(connect):
    connector = connect(ORDERS)
    return events(connector.scan(connector.flows[0], None))[0].data["order"]["status"]


@pytest.mark.long
def test_the_sales_of_a_fulfillment_service_are_not_the_warehouses(shop, connect):
    shop.add_product("A", "Anvil", 1, 10)
    service = shop.add_location("Carrier", {"A": 5}, service=True)
    connector = connect(MOVEMENTS)
    position = start(connector)
    shop.sell({"A": 3}, location=service)
    assert units(events(connector.poll(position))[0]) == {"A": 0}


def test_check_counts_the_location_of_a_fulfillment_service(shop, connect):
    service = shop.add_location("Carrier", {}, service=True)
    assert f"{service} (Carrier)" in messages(connect(PRODUCTS, location=None, webhook_secret=None))
    (problem,) = connect(MOVEMENTS, location=service, webhook_secret=None).check()
    assert (problem.warning, "read_third_party_fulfillment_orders" in problem.message) == (True, True)
    shop.api.scopes.append("read_third_party_fulfillment_orders")
    assert connect(MOVEMENTS, location=service, webhook_secret=None).check() == []


@pytest.mark.parametrize("flow", [ORDERS, CUSTOMERS])
def test_withheld_customer_data_is_named(shop, connect, order, flow):
    shop.api.scopes.append("read_all_orders")
    connector = connect(flow, webhook_secret=None)
    assert connector.check() == []
    shop.withhold("phone", "name")
    (problem,) = connector.check()
    assert not problem.warning
    assert all(word in problem.message for word in ("protected customer data", "defaultPhoneNumber", "firstName"))
    with pytest.raises(Unavailable, match="protected customer data") as failure:
        events(connector.scan(connector.flows[0], None))
    assert "scopes" not in str(failure.value)


def test_stock_needs_no_withheld_field(shop, connect, order):
    shop.withhold("phone", "name", "email", "address")
    connector = connect(MOVEMENTS, webhook_secret=None)
    assert connector.check() == []
    assert units(events(connector.scan(connector.flows[0], None))[0]) == {"A": 4, "B": 2}


def test_check_says_when_buyers_get_no_tracking_number(connect):
    (problem,) = connect(SHIPMENTS).check()
    assert (problem.warning, "notify_customer = true" in problem.message) == (True, True)
    assert connect(SHIPMENTS + NOTIFIED).check() == connect(f"{SHIPMENTS}\nnotify_customer = false").check() == []


@pytest.mark.long
def test_the_emails_that_are_announced_are_those_that_are_sent(shop, connect, order):
    def emails(flow, one):
        connector, writes, before = connect(flow), shop.writes, len(shop.emails())
        announced = connector.emails(connector.flows[0], [one])
        assert shop.writes == writes
        write(connector, one)
        assert len(shop.emails()) - before == len(announced)
        return announced

    shop.move(order, {"A": 1}, shop.add_location("Annex", {"A": 5}))
    assert emails(SHIPMENTS, shipment(order, "1", "Z1", B=1)) == []
    assert emails(SHIPMENTS + NOTIFIED, shipment(order, "2", "Z2", B=1)) == ["shipment"]
    assert (shop.emails()[0]["to"], "Z2" in shop.emails()[0]["text"]) == ("ada@example.com", True)
    assert emails(SHIPMENTS + NOTIFIED, shipment(order, "2", "Z2", B=1)) == []
    assert emails(SHIPMENTS + NOTIFIED, shipment(order, "2", "Z3", B=1)) == ["shipment"]
    assert emails(SHIPMENTS + NOTIFIED, shipment(order, "3", "Z4", A=4)) == ["shipment"] * 2  # from two locations
    assert emails(CANCELLATIONS + NOTIFIED, about(order)) == []
    other = shop.sell({"A": 1}, customer=shop.customers()[0]["id"])
    assert emails(CANCELLATIONS + NOTIFIED, about(other)) == ["cancellation"]
    assert emails(CANCELLATIONS + NOTIFIED, about(other)) == []
    assert emails(CUSTOMERS.replace('"in"', '"out"'), customer(email="bob@example.com")) == []


def test_what_staff_have_fulfilled_is_neither_cancelled_nor_shipped_again(shop, connect, order):
    shop.ship(order, "BY-HAND")
    assert status(connect) == "shipped"
    assert "has shipped" in outcome(connect(CANCELLATIONS), about(order))
    assert "cannot ship" in outcome(connect(SHIPMENTS), shipment(order, "1", "Z1", A=4))
    assert "cannot ship" in outcome(connect(SHIPMENTS), shipment(order, "2", "Z2"))
    assert (len(shop.shipments()), shop.levels("A")) == (1, {1001: 6})


def test_an_order_whose_rest_is_refunded_is_shipped(shop, connect, order):
    assert outcome(connect(SHIPMENTS), shipment(order, A=4)) == "ok"
    assert status(connect) == "open"
    shop.refund(order, {"B": 2})
    assert status(connect) == "shipped"
