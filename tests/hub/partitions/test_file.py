"""What a hub file with partitions may say, and how keys are divided."""

import json
from collections import Counter

import pytest

import crdtsync.hub
from crdtsync.errors import ConfigError
from crdtsync.hub.kit.shares import partition_of
from crdtsync.hub.stages.partitions import layout
from crdtsync.testing.shopify import ShopifyStandIn
from crdtsync.testing.woocommerce import WooCommerceStandIn
from tests.hub.helpers import flow, system, until

ITEM = "[entities.item]\npartitions = 3\n"
COPY = system("a") + system("b") + flow("a", "in") + flow("b", "out")


def test_a_key_keeps_its_partition_in_every_release():
    keys = ["1", "2", "42", "A-1", "sku/7", "Müller", "550e8400-e29b-41d4-a716-446655440000"]
    assert [partition_of(key, 64) for key in keys] == [41, 19, 24, 22, 58, 28, 41]


@pytest.mark.parametrize(
    "spellings",
    [
        ("7", "007", "7.0"),
        ("ab-1", "AB-1", "ab-1 "),
        ("a&b", "a&amp;b"),
        ("É", "e\u0301"),
        ("k", "\u212a"),
        ("2024-01-02T12:30+02:00", "2024-01-02%2010:30:00"),
    ],
)
def test_spellings_of_a_key_have_one_partition(spellings):
    assert len({partition_of(key, 64) for key in spellings}) == 1


def test_consecutive_keys_are_spread_evenly():
    sizes = Counter(partition_of(str(number), 4) for number in range(1, 10_001))
    assert len(sizes) == 4
    assert min(sizes.values()) > 2300


@pytest.mark.parametrize("shop", [ShopifyStandIn, WooCommerceStandIn])
def test_no_partition_calls_a_shop(shop):
    """Each would take the shop's whole rate limit for its own."""
    with shop() as running:
        settings = "".join(f"{key} = {json.dumps(value)}\n" for key, value in running.settings.items())
    with pytest.raises(ConfigError, match=r"item has `partitions`, which \w+ does not support"):
        crdtsync.hub.parse(f"{ITEM}[systems.shop]\n{settings}" + flow("shop", "out"))


def test_limits_are_for_all_partitions_together():
    config = crdtsync.hub.parse(ITEM + system("a") + system("b") + flow("a", "in") + flow("b", "out", "rate = 30"))
    parts = [layout.part_of(config, number) for number in range(3)]
    assert sum(part.flows[1].rate for part in parts) == 30
    assert sum(part.flows[0].deletes_max for part in parts) <= config.flows[0].deletes_max


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (ITEM + 'fields.stock = "ledger"\n' + COPY, "`stock` is a ledger"),
        (ITEM + '[entities.line]\nforeign_keys = { item = "item" }\n' + COPY, "line refers to it"),
        (ITEM + 'fields.maker = { references = "maker" }\n[entities.maker]\n' + COPY, "it refers to maker"),
        (ITEM + 'key = "k"\nsql = "SELECT _key AS k FROM other"\n[entities.other]\n', "it is derived by `sql`"),
        (ITEM + system("a", "Shop") + flow("a", "in"), "only be read from a log or a queue"),
        (ITEM + "[entities.other]\npartitions = 2\n" + COPY + flow("a", "in", entity="other"), "the same events"),
        (ITEM + system("a", extra='nodes = ["x", "y", "z"]') + flow("a", "in"), "partitions need leases"),
    ],
)
def test_what_ties_records_together_is_refused(text, message):
    with pytest.raises(ConfigError, match=message):
        crdtsync.hub.parse(text)


@pytest.mark.parametrize(("before", "after"), [(1, 2), (2, 3), (2, 1)])
@pytest.mark.threads
def test_the_number_of_partitions_cannot_change(systems, hub, before, after):
    systems["a"].put("1", name="first")
    running = hub(f"[entities.item]\npartitions = {before}\n" + COPY)
    until(lambda: systems["b"].get("1"))
    running.stop()
    with pytest.raises(ConfigError, match=f"item has run with partitions = {before}"):
        hub(f"[entities.item]\npartitions = {after}\n" + COPY)
