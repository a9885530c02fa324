"""WooCommerce's staff, fulfillments and refunded rests, through a running hub."""

import pytest

from crdtsync.hub.operations import reconcile, verify
from tests.hub.orders.cycle import letters
from tests.system.integration.waiting import eventually


@pytest.mark.long
def test_staff_are_not_imported_and_rows_of_theirs_are_kept(start, erp, woo):
    promoted = woo.add_customer("ann@example.com")
    woo.add_customer("bo@example.com")
    running = start({"woo": woo})
    eventually(erp.emails, ["ann@example.com", "bo@example.com"])
    woo.shop.posts["customer"][promoted].role = "shop_manager"  # as if an earlier release had imported her
    woo.sell({"A": 1}, customer=1)
    assert erp.buyer(erp.await_order({"A": 1}))[1] == "admin@shop.example"
    store = running.pipeline.state
    assert [each for each in verify.verify(store, "woo") if each["drift"] or each["repaired"]] == []
    (row,) = reconcile.Reconciler(store, running.config).with_store("woo.customer.customers", fix=True)
    assert row["different"] == 0  # the list leaves her out, but a second look finds her
    assert not any(each["drift"] for each in verify.verify(store, "erp"))
    assert (erp.emails(), letters(running)) == (["admin@shop.example", "ann@example.com", "bo@example.com"], [])


@pytest.mark.long
def test_orders_that_the_shop_finishes_are_shipped_in_the_erp(start, erp, woo):
    running = start({"woo": woo})
    fulfilled, refunded = woo.sell({"A": 3}, payment="cod"), woo.sell({"A": 2, "B": 1}, payment="cod")
    orders = erp.await_order({"A": 3}), erp.await_order({"A": 2, "B": 1})
    woo.fulfil(fulfilled, {"A": 3})
    erp.ship(orders[1], "EX1", {"A": 2})
    eventually(lambda: len(woo.shipments(refunded)), 1)
    woo.refund(refunded, {"B": 1})
    eventually(lambda: [erp.column(order, "status") for order in orders], ["shipped", "shipped"])
    eventually(lambda: woo.order_status(refunded), "shipped")
    erp.cancel(orders[0])
    eventually(lambda: ["has shipped" in letter["reason"] for letter in letters(running)], [True])
    assert woo.products()["A"]["stock"] == 1_000_000 - 5
