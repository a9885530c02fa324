"""The guide's saga runs on the tables that `hub init` makes for a shop."""

import re

import pytest

import crdtsync.hub
from crdtsync.hub.operations.status import status
from crdtsync.testing.woocommerce import WooCommerceStandIn
from tests.cli.running import call
from tests.hub.helpers import until
from tests.test_docs import ROOT, fenced

pytestmark = [pytest.mark.long, pytest.mark.threads]


def test_only_new_orders_that_are_paid_and_not_cancelled_are_shipped(hub, tmp_path, services, monkeypatch):
    (saga,), file = fenced((ROOT / "docs/guide/hub-sagas.md").read_text(), "toml"), tmp_path / "hub.toml"
    saga = re.sub(r"https://(\w+).example.com", lambda found: getattr(services, found[1]).url, saga)
    with WooCommerceStandIn() as shop:
        secrets = {"WOO_KEY": shop.settings["key"], "WOO_KEY_SECRET": shop.settings["key_secret"]}
        for name, value in (secrets | {"STOCK_TOKEN": "token 1", "SHIPPING_TOKEN": "token 2"}).items():
            monkeypatch.setenv(name, value)
        shop.add_product("BULB", "Bulb", 11, 100)
        old = shop.sell({"BULB": 1}, status="completed")
        done = call("hub", "init", str(file), "--from", shop.url, "--to", f"sqlite:///{tmp_path}/erp.db")
        assert done.code == 0, done.err
        file.write_text(file.read_text().replace('"15s"', '"1s"') + saga)
        store = hub(crdtsync.hub.load(file)).pipeline.state

        def reaches(order, state):
            until(lambda: (store.bucket.get(f"checkout:woo-{order}") or {}).get("state") == state, 90)

        until(lambda: status(store)["sagas"][0]["states"]["skipped"] == 1, 90)
        shop.set_status(old, "on-hold")
        shop.sell({"BULB": 1}, status="failed")
        paid = shop.sell({"BULB": 2}, status="pending")
        reaches(old, "held")
        assert services.stock.requests == []
        shop.set_status(paid, "processing")
        reaches(paid, "completed")
        (body,) = services.shipping.bodies(f"woo-{paid}")
        lines = [line["record"] for line in body["related"]["order_line"]]
        assert [(each["sku"], each["quantity"], each["total"]) for each in lines] == [("BULB", 2, "22.00")]

        services.shipping.behave = lambda body: None if "compensates" in body else 503
        cancelled = shop.sell({"BULB": 1})
        until(lambda: services.shipping.bodies(f"woo-{cancelled}"), 60)
        shop.cancel(cancelled)
        reaches(cancelled, "compensated")
        assert (set(services.shipping.done), services.stock.holds(f"woo-{cancelled}")) == ({f"woo-{paid}"}, 0)
