"""A system that takes a kept row back only as a whole."""

import pytest

from crdtsync.testing.woocommerce import WooCommerceStandIn
from tests.hub.connectors.test_woocommerce import table
from tests.hub.helpers import ready, until
from tests.hub.kept.support import flow, is_untroubled, latest, systems, take_back


@pytest.mark.long
@pytest.mark.parametrize("direction", ["out", "both"])
def test_a_deleted_product_comes_back_once_and_with_its_price(hub, database, direction):
    erp = database("sqlite", "erp")
    erp.run("CREATE TABLE item (id text PRIMARY KEY, name text)", "INSERT INTO item VALUES ('A', 'Kettle')")
    with WooCommerceStandIn() as shop:
        shop.add_product("A", "Kettle", "25.00", 3)
        text = f"""
            [entities.item]
            {systems(erp=erp)}
            {flow("erp", "both", 'map = { title = "name" }')}
            [systems.woo]
            {table(shop.settings | {"poll_interval": 0.2, "overlap": 2})}
            [[flows]]
            system = "woo"
            entity = "item"
            direction = "{direction}"
            map = {{ title = "name" }}
        """
        with ready(hub(text)) as running:
            erp.run("UPDATE item SET name = 'Pot'")
            until(lambda: shop.products()["A"]["title"] == "Pot")
            before = shop.products()
            erp.run("DELETE FROM item")
            until(lambda: not shop.products())
            assert take_back(running, change=latest(running, "delete")["id"])["put_back"] == 1
            assert shop.products() == before and is_untroubled(running)
