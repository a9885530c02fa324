"""With the file of `hub init`, an edit of an order in the database does not reach the shop, and is reported."""

import pytest

from crdtsync.hub.operations.reconcile import Reconciler
from crdtsync.hub.operations.verify import verify
from tests.system.integration.waiting import eventually


@pytest.mark.long
@pytest.mark.parametrize("site", ["woo-sqlite", "shopify-sqlite"], indirect=True)
def test_edits_of_an_order_and_its_lines_are_drift_until_they_are_set_back(site, hub):
    site.shop.add_product("MUG", "Mug", "8.50", 7)
    site.shop.sell({"MUG": 2})
    site.init()
    amended = f'system = "{site.name}"\nentity = "order"\nresource = "orders"'
    site.add(f'[[flows]]\n{amended}\nmay_differ = ["note"]\n')
    running = site.start(hub)
    store = running.pipeline.state
    eventually(lambda: site("SELECT quantity FROM order_lines"), [(2,)])

    def differences():
        results = Reconciler(store, running.config, entity="order").with_store(site.name)
        return sorted(each["field"].rpartition(".")[2] for result in results for each in result["differences"])

    def drift():
        return [each["detail"] for each in verify(store, f"{site.name}.order.orders", wait=60) if each["drift"]]

    site.db("UPDATE orders SET status = 'cancelled', note = 'Called the buyer'")
    site.db("UPDATE order_lines SET quantity = 3")
    eventually(differences, ["quantity", "status"])
    assert "differs in `status`. It was edited in" in drift()[0]
    site.db("UPDATE orders SET status = 'open'")
    site.db("UPDATE order_lines SET quantity = 2")
    eventually(differences, [])
    assert drift() == []
