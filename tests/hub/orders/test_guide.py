"""The emails and the amounts that the guide's hub file leads to, and the plan's count of those emails."""

from decimal import Decimal

import pytest

import crdtsync.hub
from crdtsync.hub.runtime.plan import plan
from crdtsync.hub.store.logs.boundaries import OPEN
from tests.cli.running import call
from tests.hub.orders.cycle import OPENS_ACCOUNTS, hub_file, letters
from tests.system.integration.waiting import eventually


def test_a_plan_counts_the_emails_about_new_accounts(erp, woo, tmp_path):
    erp("INSERT INTO customers (email) VALUES ('ann@example.com'), ('bo@example.com'), ('cy@example.com'), (NULL)")
    woo.add_customer("ann@example.com")
    path = tmp_path / "hub.toml"
    assert plan(crdtsync.hub.parse(hub_file(erp, {"woo": woo}), path))["emails"] == {"woo": {}}
    path.write_text(hub_file(erp, {"woo": woo}, OPENS_ACCOUNTS))
    printed = call("hub", "plan", str(path), "--first-start").out
    assert "Emails from woo to its customers: at most 2 (2 for accounts)." in printed
    assert woo.emails() == []


@pytest.mark.long
def test_nobody_is_emailed_but_the_buyer_whose_order_adds_up(start, erp, woo):
    erp("INSERT INTO customers (email) VALUES ('ann@example.com')")
    woo.add_coupon("spring10", percent=10)
    running = start({"woo": woo})
    sale = woo.sell({"A": 2}, coupons=["spring10"], fees={"Gift wrapping": "3.00"})
    order = erp.await_order({"A": 2})
    parts = "(SELECT sum(total) FROM order_lines) + (SELECT sum(amount) FROM order_fees) + shipping + tax"
    ((added, total),) = erp(f"SELECT round({parts}, 2), total FROM orders")
    assert added == total and Decimal(str(total)) == Decimal("21.90")
    assert (erp("SELECT code FROM order_discounts"), woo.emails()) == ([("spring10",)], [])

    erp.ship(order, "JJD0001", {"A": 2})
    eventually(lambda: sorted(each["kind"] for each in woo.emails()), ["completion", "note"])
    assert [each["order"] for each in woo.emails() if "JJD0001" in each["text"]] == [sale]
    assert (erp.emails(), letters(running)) == (["ada@shop.example", "ann@example.com"], [])


@pytest.mark.long
def test_a_plan_counts_the_emails_of_what_was_entered_during_a_stop(start, erp, woo):
    running = start({"woo": woo})
    orders = []
    for size in (1, 2, 3):
        woo.sell({"A": size})
        orders.append(erp.await_order({"A": size}))
    erp.ship(orders[0], "sent", {"A": 1})
    eventually(lambda: erp.column(orders[0], "status"), "shipped")
    running.stop()
    running.pipeline.state.rows.put(OPEN + "erp", [1.0, None])  # as if it had stopped inside a transaction of the ERP
    before = len(woo.emails())
    erp.ship(orders[1], "part", {"A": 1})
    erp(f"INSERT INTO order_notes (order_id, text, to_customer) VALUES ({orders[1]}, 'The rest follows', true)")
    erp.note(orders[1], "private")
    erp.cancel(orders[2])
    planned = plan(running.config, running.node)["emails"]["woo"]
    assert planned.items() >= {"shipment": 1, "note": 1}.items()
    start({"woo": woo})
    eventually(
        lambda: erp.column(orders[2], "status") == "cancelled" and len(woo.emails()) - before, sum(planned.values())
    )
