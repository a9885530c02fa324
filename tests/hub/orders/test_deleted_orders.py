"""An order that a shop has deleted stays in the ERP, and does not look like one to ship."""

import pytest

from crdtsync.hub.operations import verify
from tests.hub.orders.cycle import POLLING, hub_file, letters
from tests.system.integration.waiting import eventually

pytestmark = pytest.mark.long


def statuses(erp):
    """By the quantity of an order's only line."""
    return dict(erp("SELECT quantity, status FROM orders o JOIN order_lines l ON l.order_id = o.id"))


@pytest.mark.parametrize("name", ["woo", "shopify"])
def test_a_deletion_cancels_only_an_open_order(start, erp, shops, name):
    shop = shops[name]
    running = start({name: shop})
    sales = [shop.sell({"A": quantity}) for quantity in (1, 2, 3)]
    erp.ship(erp.await_order({"A": 2}), "T", {"A": 2})
    eventually(lambda: statuses(erp), {1: "open", 2: "shipped", 3: "open"})
    shop.delete_order(sales[1])
    shop.delete_order(sales[0], **({"permanently": True} if name == "woo" else {}))
    eventually(lambda: statuses(erp), {1: "cancelled", 2: "shipped", 3: "open"})
    assert [each["flow"] for each in verify.verify(running.pipeline.state) if each["drift"]] == []
    assert (statuses(erp), letters(running)) == ({1: "cancelled", 2: "shipped", 3: "open"}, [])


def test_the_trash_shows_an_orders_last_state_and_a_restore_opens_it_again(start, erp, woo):
    running = start({"woo": woo})
    sales = [woo.sell({"A": quantity}) for quantity in (1, 2, 3)]
    eventually(lambda: statuses(erp), dict.fromkeys((1, 2, 3), "open"))
    running.stop()
    woo.webhook_url = None
    woo.set_status(sales[1], "completed")
    woo.refund(sales[2], {"A": 1})
    for sale in (*sales, woo.sell({"A": 4})):
        woo.delete_order(sale)
    running = start({"woo": woo})
    eventually(lambda: statuses(erp), {1: "cancelled", 2: "shipped", 3: "cancelled"})
    assert erp("SELECT count(*) FROM refunds") == [(1,)]
    woo.restore_order(sales[0])
    eventually(lambda: statuses(erp), {1: "open", 2: "shipped", 3: "cancelled"})
    assert (woo.writes, letters(running)) == (0, [])


def test_a_file_that_reads_no_lines(hub, erp, woo):
    text = hub_file(erp, {"woo": woo}, settings=POLLING).partition("[entities.")[0]
    flow = '[[flows]]\nsystem = "woo"\nentity = "order"\ndirection = "in"\nresource = "orders"\n'
    sale = woo.sell({"A": 1})
    running = hub(f'{text}[entities.order]\nids = "local"\nfields.status = {{}}\n{flow}')
    eventually(lambda: running.node.get(f"order:woo-{sale}"), {"status": "open"})
    woo.delete_order(sale, permanently=True)

    def after_verification():  # a pass leaves out the records that were read in its own second
        verify.verify(running.pipeline.state)
        return running.node.get(f"order:woo-{sale}")

    eventually(after_verification, {"status": "cancelled"})
