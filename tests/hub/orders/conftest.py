import pytest

from crdtsync.testing.shopify import ShopifyStandIn
from crdtsync.testing.woocommerce import WooCommerceStandIn
from tests.hub.helpers import ready
from tests.hub.ids.databases import MariaDB, Postgres, SQLite
from tests.hub.orders.cycle import Erp, connect, hub_file


def stocked(shop):
    for sku in "ABC":
        shop.add_product(sku, f"Product {sku}", "10.50", 1_000_000)
    return shop


@pytest.fixture
def woo():
    with WooCommerceStandIn() as shop:
        yield stocked(shop)


@pytest.fixture
def shopify():
    with ShopifyStandIn() as shop:
        yield stocked(shop)


@pytest.fixture
def shops(woo, shopify):
    return {"woo": woo, "shopify": shopify}


@pytest.fixture
def erp(request, tmp_path):
    """SQLite, unless a test's parameter names another database."""
    kind = getattr(request, "param", "sqlite")
    if kind == "postgres":
        return Erp(Postgres("erp", request.getfixturevalue("postgres_dsn")))
    if kind == "mariadb":
        return Erp(MariaDB("erp", request.getfixturevalue("mariadb_url")))
    return Erp(SQLite("erp", tmp_path))


@pytest.fixture
def start(hub, erp):
    """`start(shops, *changes)` runs the guide's hub file, and returns once the backfills are done."""

    def start(shops, *changes, **options):
        running = hub(hub_file(erp, shops, *changes, **options))
        connect(shops, running.address)
        return ready(running)

    return start
