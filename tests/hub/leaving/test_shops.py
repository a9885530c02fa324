"""A shop loses the webhooks that lead to the hub."""

from contextlib import closing

import pytest

from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.connectors.webhook_objects import webhook_objects
from crdtsync.testing.shopify import ShopifyStandIn
from crdtsync.testing.woocommerce import WooCommerceStandIn
from tests.hub.helpers import ready
from tests.hub.leaving.removing import remove
from tests.hub.test_kills import inline

FILE = """
hub = {{ listen = "127.0.0.1:0", failover_after = "1s" }}
entities.product = {{}}
systems.shop = {settings}
flows = [{{ system = "shop", entity = "product", direction = "both", resource = "products" }}]
"""


@pytest.mark.long
@pytest.mark.parametrize("stand_in", [ShopifyStandIn, WooCommerceStandIn])
def test_the_webhooks_go(stand_in, start, tmp_path):
    with stand_in() as shop:
        (tmp_path / "hub.toml").write_text(FILE.format(settings=inline(shop.settings)))
        running = ready(start())
        shop.webhook_url = f"http://{running.address}/hooks/shop"
        (system,) = remove(running)["systems"]
        assert system["removed"] and all(each.endswith("/hooks/shop") for each in system["removed"])
        with closing(new_connector(running.config, "shop")) as connector:
            assert any("No webhook" in each.message for each in connector.check())
        running.stop()


def test_webhooks_that_may_be_another_hubs_stay_and_no_secret_is_kept():
    hooks = [(1, "a", "https://user:secret@one.example/hooks/shop?token=secret"), (2, "b", "https://one.example/other")]
    (found,) = webhook_objects("shop", hooks)
    assert found.label == "the webhook a to one.example/hooks/shop" and not found.stays
    assert all(each.stays for each in webhook_objects("shop", [*hooks, (3, "a", "https://two.example/hooks/shop")]))
