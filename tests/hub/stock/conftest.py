import pytest

import crdtsync
from tests.hub.stock.shop import Shop
from tests.hub.stock.world import LAG, World


@pytest.fixture
def shop(systems):
    systems["shop"] = Shop(LAG)
    return systems["shop"]


@pytest.fixture
def other(systems):
    systems["other"] = Shop(LAG)
    return systems["other"]


@pytest.fixture
def start(systems, monkeypatch):
    """`start(text)` makes a `World` from a hub file."""
    with crdtsync.open(None) as node:
        yield lambda text: World(node, systems, monkeypatch, text)
