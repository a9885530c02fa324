"""Verification and `reconcile` find what a shop has changed in an order's lists without a word, and repair it."""

from collections import Counter

import pytest

from crdtsync.hub.connectors import connector_class
from crdtsync.hub.operations import actions, verify
from crdtsync.hub.operations.reconcile import Reconciler
from crdtsync.hub.operations.status import status
from crdtsync.hub.tasks import budget
from tests.hub.helpers import ready
from tests.hub.orders.books import hub_file, records
from tests.system.integration.waiting import eventually


@pytest.fixture
def start(hub, monkeypatch):
    """Without webhooks, and with polls that no longer reach back to the orders."""
    monkeypatch.setattr(budget, "PAGE_PAUSE", 0)

    def start(shop, **options):
        settings = {key: value for key, value in shop.settings.items() if key != "webhook_secret"}
        monkeypatch.setattr(connector_class(settings["type"]), "poll", lambda connector, position: iter(()))
        text = hub_file(settings, **options)
        return ready(hub(text.replace('resource = "orders"', 'resource = "orders"\nverify_every = 0')))

    return start


def repair(running, by):
    store = running.pipeline.state
    if by == "reconcile":
        (result,) = Reconciler(store, running.config).with_store(fix=True)
        assert result["queued"] == 1
    else:
        (report,) = verify.verify(store, wait=60)
        assert (report["repaired"], report["drift"]) == (1, 0)


def differences(running):
    (result,) = Reconciler(running.pipeline.state, running.config).with_store()
    return Counter((each["field"], each["found"], each["expected"]) for each in result["differences"])


@pytest.mark.long
@pytest.mark.parametrize("by", ["verification", "reconcile"])
def test_a_refund_that_staff_have_deleted_goes(start, woo, by):
    """The file does not map `refunded`, which would show the deletion in the order itself."""
    order = woo.sell({"A": 4})
    kept, deleted = woo.refund(order, {"A": 1}), woo.refund(order, {"A": 1})
    running = start(woo, without=["order.refunded"])
    woo.delete_refund(order, deleted)
    assert differences(running)[f"refund:shop-{deleted}", "absent", "present"] == 1
    repair(running, by)
    eventually(lambda: [item.key for item in running.node.items("refund:")], [f"refund:shop-{kept}"])
    assert (len(records(running.node, "refund_line")), differences(running)) == (1, {})


@pytest.mark.long
@pytest.mark.parametrize("by", ["verification", "reconcile"])
def test_an_edit_of_a_shopify_order_that_was_missed(start, shopify, by):
    order = shopify.sell({"A": 4})
    running = start(shopify)
    shopify.edit_order(order, {"A": -1, "B": 2})
    found = differences(running)
    assert {(field.partition(":")[0], *values) for field, *values in found if ":" in field} == {
        (entity, "present", "absent") for entity in ("line", "refund", "refund_line")
    }
    repair(running, by)
    eventually(lambda: records(running.node, "line", "sku", "quantity"), [("A", 4), ("B", 2)])
    assert (records(running.node, "refund_line", "quantity"), differences(running)) == ([(1,)], {})


def test_orders_that_shopify_hides_or_has_redacted_are_no_drift(start, shopify):
    old, forgotten, _ = (shopify.sell({"A": 1}) for _ in range(3))
    running = start(shopify)
    store = running.pipeline.state
    del shopify._shop.orders[old]  # as after 60 days
    actions.forget(store, "order", f"shop-{forgotten}")
    eventually(lambda: len(records(running.node, "order")), 2)
    (report,) = verify.verify(store, wait=60)
    assert (report["state"], report["repaired"], differences(running)) == ("verified", 0, {})
    assert (f"order:shop-{old}" in running.node, status(store)["warnings"]) == (True, [])
