"""A flow's `rate` and a shop's own limit, with partitions in two processes.

Each bound counts from before the change, so a slow machine cannot break it.
"""

import json
import time

import pytest

from crdtsync.testing.woocommerce import WooCommerceStandIn
from tests.cli.running import started
from tests.daemon.workers.test_processes import hub_state, settled, shares
from tests.hub.connectors.shopify_support import stand_in
from tests.hub.derived.queries import entity
from tests.hub.helpers import flow
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long
PRICES = "CREATE TABLE prices (id integer PRIMARY KEY, cents integer)"
OFFER = "select 'S' || p._key as sku, 'Thing' as title, p.cents as price from price p"


def hub_file(erp):
    text = f'systems.erp = {erp.settings}\n[entities.price]\npartitions = 4\nresource = "prices"\n'
    return text + flow("erp", "in", entity="price")


def shop_system(name, shop):
    return f"[systems.{name}]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in shop.settings.items())


def throttled_requests(shopify):
    """A list that collects their documents."""
    execute, found = shopify.api.execute, []

    def execute_and_note(query, variables):
        before, answer = shopify.api.throttled, execute(query, variables)
        found.extend([query] * (shopify.api.throttled - before))
        return answer

    shopify.api.execute = execute_and_note
    return found


def insert(erp, count):
    """Returns a time from before it."""
    began = time.time()
    erp.run(f"INSERT INTO prices SELECT id, id FROM generate_series(1, {count}) id")
    return began


def keeps_rate(times, began, rate):
    """As without partitions, the records of one second may go at once."""
    return all(count <= rate * (at - began) + max(rate, 1) for count, at in enumerate(sorted(times), 1))


@pytest.mark.parametrize(("rate", "count"), [(20, 120), (1, 8)], ids=["above", "below one a second in each"])
def test_the_partitions_together_keep_a_flows_rate(database, tmp_path, rate, count):
    erp, web, file, data = database("postgres"), database("postgres"), tmp_path / "hub.toml", tmp_path / "d"
    erp.run(PRICES)
    web.run(f"{PRICES}; ALTER TABLE prices ADD at float DEFAULT extract(epoch FROM clock_timestamp())")
    file.write_text(f"systems.web = {web.settings}\n{hub_file(erp)}" + flow("web", "out", f"rate = {rate}", "price"))
    with started(data, "--hub", str(file), "--workers", "2"):
        assert shares(settled(data)) == [2, 2]
        until(lambda: hub_state(data) == "healthy", 90)
        began = insert(erp, count)
        until(lambda: len(web.rows("SELECT id FROM prices")) == count, 90)
        assert keeps_rate([at for (at,) in web.rows("SELECT at FROM prices")], began, rate)


def test_shops_get_a_partitioned_table_within_their_limits(database, tmp_path):
    """Shopify's bucket begins empty, and the products cost several times what it regains in a second."""
    erp, file, data, count, rate = database("postgres"), tmp_path / "hub.toml", tmp_path / "d", 60, 8
    erp.run(PRICES)
    with stand_in(rate=100) as shopify, WooCommerceStandIn() as woo:
        throttled = throttled_requests(shopify)
        text = hub_file(erp) + entity("offer", '"sku"', OFFER)
        text += shop_system("shopify", shopify) + flow(
            "shopify", "out", 'verify = false\nexisting = "overwrite"', "offer"
        )
        text += shop_system("woo", woo) + flow("woo", "out", f"rate = {rate}", "offer")
        file.write_text(text)
        with started(data, "--hub", str(file), "--workers", "2") as node:
            assert shares(settled(data)) == [2, 2]
            until(lambda: hub_state(data) == "healthy", 90)
            with shopify.lock:
                shopify.api.bucket.available, shopify.api.bucket.checked = 0, time.monotonic()
            began, arrivals = insert(erp, count), {}

            def has_arrived():
                skus = woo.products()
                arrivals.update(dict.fromkeys(skus.keys() - arrivals.keys(), time.time()))
                return len(skus) == len(shopify.products()) == count

            until(has_arrived, 90)
            assert keeps_rate(arrivals.values(), began, rate)
            assert len(throttled) == len(set(throttled))  # only before the cost of a request is known
            for shop in (shopify, woo):
                assert {sku: each["price"] for sku, each in shop.products().items()} == {
                    f"S{id}": id for id in range(1, count + 1)
                }
            until(lambda: hub_state(data) == "healthy", 90)
            assert node.end() == 0
