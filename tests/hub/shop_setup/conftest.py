import pytest

from crdtsync.hub.schema.setup import shops
from crdtsync.testing.shopify import ShopifyStandIn
from crdtsync.testing.woocommerce import WooCommerceStandIn
from tests.hub.ids.databases import MariaDB, Postgres, SQLite
from tests.hub.shop_setup.site import VARIABLES, Site


@pytest.fixture
def site(request, tmp_path, monkeypatch):
    """WooCommerce and SQLite, unless a test's parameter names a shop and a database, as in "shopify-postgres"."""
    kind, _, database = getattr(request, "param", "woo-sqlite").partition("-")
    if database == "postgres":
        url = request.getfixturevalue("postgres_dsn")
        db = Postgres("erp", url)
    elif database == "mariadb":
        url = request.getfixturevalue("mariadb_url")
        db = MariaDB("erp", url)
    else:
        db = SQLite("erp", tmp_path)
        url = f"sqlite:///{db.path}"
        monkeypatch.setattr(shops, "POLL_INTERVAL", "1s")  # what `init` writes; the long tests wait for the real one
    for name in VARIABLES:
        monkeypatch.delenv(name, raising=False)
    with WooCommerceStandIn() if kind == "woo" else ShopifyStandIn() as shop:
        site = Site(tmp_path / "hub.toml", kind, shop, db, url)
        for name, value in site.credentials.items():
            monkeypatch.setenv(name, value)
        yield site
