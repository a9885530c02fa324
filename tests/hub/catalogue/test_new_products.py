"""Staff change a product that the hub has just created, before the hub has the shop's answer."""

from decimal import Decimal

import pytest

from crdtsync.hub.connector import Unavailable
from tests.hub.catalogue import events
from tests.hub.catalogue.oracle import PARENT, PARENTS, PRODUCTS, SIMPLE, VARIATION, Key
from tests.hub.catalogue.site import wait
from tests.hub.catalogue.trial import POLL_SECONDS
from tests.hub.clock import clock

NEW, TEE = Key(PRODUCTS, "new"), Key(PARENTS, "tee")
VALUES = {"price": Decimal(10), "sale_price": None, "status": "published"}


@pytest.fixture(autouse=True)
def started(trial):
    variations = {"tee-s": events.new_values(trial, VARIATION)}
    trial.shop.add_parent(TEE.sku, events.new_values(trial, PARENT), variations)
    trial.begin()
    trial.tables.run("ALTER TABLE products ADD shelf text")
    wait(POLL_SECONDS)


def create(trial, kind, change, *, polls_first):
    """Insert a row.  The answer to its creation is lost, and staff then make the `change`."""
    shop, name = trial.shop, "woo" if "WOO_KEY" in trial.shop.credentials else "shopify"

    def lose_answer():
        if NEW in shop.catalogue():
            shop.stand_in.after_request = None
            change()
            clock.stall(f"out/{name}.product.products" if polls_first else f"poll/{name}")
            raise Unavailable("timed out")

    shop.stand_in.after_request = lose_answer
    if kind == "variation":
        trial.tables.add_variation(TEE, NEW.sku, events.new_values(trial, VARIATION) | VALUES)
    else:
        trial.tables.add_product(NEW.sku, events.new_values(trial, SIMPLE) | VALUES)
    trial.tables.edit(NEW, "shelf", "A1")
    wait(2 * POLL_SECONDS)
    assert shop.stand_in.after_request is None
    clock.stall()
    wait(3 * POLL_SECONDS)


def skus(side):
    return {key.sku for key in side.catalogue()} - {"tee", "tee-s"}


@pytest.mark.parametrize("polls_first", [True, False])
@pytest.mark.parametrize("kind", ["simple", "variation"])
def test_a_new_sku_reaches_the_same_row(trial, kind, polls_first):
    create(trial, kind, lambda: trial.shop.change_sku(NEW, "newer"), polls_first=polls_first)
    assert (skus(trial.shop), skus(trial.tables), trial.site.complaints()) == ({"newer"}, {"newer"}, [])
    assert [tuple(row) for row in trial.tables.run("SELECT shelf FROM products WHERE sku = 'newer'")] == [("A1",)]
    assert trial.shop.catalogue()[Key(PRODUCTS, "newer")]["status"] == "published"


@pytest.mark.parametrize("polls_first", [True, False])
@pytest.mark.parametrize("trial", ["woocommerce"], indirect=True)
def test_a_product_stays_in_the_trash(trial, polls_first):
    create(trial, "simple", lambda: trial.shop.trash(NEW), polls_first=polls_first)
    assert (skus(trial.shop), skus(trial.tables), trial.site.complaints()) == (set(), set(), [])
