"""A file that would lose or double stock is refused, or `hub check` and the status say so."""

import pytest

import crdtsync.hub
from crdtsync.errors import ConfigError
from crdtsync.hub.operations.check import check
from crdtsync.hub.operations.status import status
from crdtsync.hub.runtime import reconfiguration
from crdtsync.hub.stages.core.pipeline import Pipeline
from tests.hub.helpers import flow, system

FILE = """
[entities.product.fields]
title = "lww"
points = "sum"
stock = { merge = "ledger", locations = ["berlin", "munich"] }

[systems.erp]
type = "sqlite"
path = "erp.db"

[systems.shop]
type = "shopify"
shop = "lamps.myshopify.com"
access_token = "not-a-token"

[[flows]]
system = "erp"
entity = "product"
direction = "both"
resource = "products"
key = "sku"
map = { points = "points", stock_berlin = "berlin" }

[[flows]]
system = "shop"
entity = "product"
direction = "both"
resource = "products"
map = { title = "title", stock_berlin = 'levels."101"' }
counts = false

[[flows]]
system = "shop"
entity = "product"
direction = "in"
resource = "orders"
movements = "stock"
"""


def warnings(tmp_path, text):
    """Those of `hub check` that the status has too."""
    (path := tmp_path / "hub.toml").write_text(text)
    with crdtsync.open(None) as node:
        reconfiguration.publish(pipeline := Pipeline(node, crdtsync.hub.load(path)))
        shown = status(pipeline.state)["warnings"]
    found = [row for row in check(path, connect=False) if row["level"] == "warning" and row["message"] in shown]
    return [(int(row["where"].rpartition(":")[2]), row["message"]) for row in found]


def test_a_sound_file_has_no_such_warning(tmp_path):
    assert warnings(tmp_path, FILE) == []


@pytest.mark.parametrize(
    ("sound", "risky", "words"),
    [
        ('title = "title"', 'points = "title"', "`points` is a sum"),
        ("counts = false", "counts = true", "Each sale counts twice"),
    ],
)
def test_a_shop_that_would_count_twice_is_refused(tmp_path, sound, risky, words):
    line = next(number for number, text in enumerate(FILE.splitlines(), 1) if sound in text)
    with pytest.raises(ConfigError, match=f"hub.toml:{line}.*{words}"):
        warnings(tmp_path, FILE.replace(sound, risky))


def test_the_warning_names_the_line_and_the_loss(tmp_path):
    text = (
        '[entities.item.fields]\npoints = "sum"' + system("api", "Shop") + flow("api", "both", 'map = { points = "p" }')
    )
    ((line, message),) = warnings(tmp_path, text)
    assert "`points` is a sum" in message and text.splitlines()[line - 1].startswith("map")
