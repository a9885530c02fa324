"""A shop sells a product as soon as the hub has created it, which may be long before the hub has the answer."""

from collections import Counter

import pytest

from crdtsync.hub import Result
from tests.hub.stock.test_unexplained import POLICIES, file


@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("order", ["read before the answer", "read after it"])
@pytest.mark.parametrize("answer", ["late", "overtaken", "lost"])
def test_a_sale_before_the_answer_to_the_creation_counts_once(start, shop, policy, order, answer):
    world = start(file(policy) + "backfill = false\n")
    world.erp("items", sku="A", stock=50)
    world.sleep(2)
    channel = world.channels["shop"]
    items = channel.writer.plan(["A"]).items
    results = channel.connector.write(channel.flow, [item.write for item in items])
    world.sleep(2)
    shop.sell("A", 1)
    world.erp("receipts", sku="A", amount=-2)
    world.sleep(2)
    shop.sell("A", 4)
    if order == "read before the answer":
        channel.webhooks()
    shop.take_webhooks()
    world.sleep(5)
    if answer == "lost":
        shop.forget_answers()
        world.restart()
    else:
        if answer == "overtaken":  # the connector has read the product again
            results = [Result("stale", event=shop.read("products", "A"), overtaken=True)]
        channel.writer.confirm(items, results, Counter())
    world.deliver()
    for _ in range(4):
        world.wait()
    assert (world.level(), shop.level("A"), world.conflicts()) == (43, 43, [])
    assert (shop.written, world.verdicts()) == ([("A", 45, 43)], [])


@pytest.mark.parametrize("policy", ["correct", "adjust"])
@pytest.mark.parametrize("lost_requests", [0, 1])
def test_a_creation_that_finds_the_product_books_no_difference(start, shop, policy, lost_requests):
    world = start(file(policy))
    shop.add("A", 7)
    world.erp("items", sku="A", stock=50)
    shop.lost_requests = lost_requests
    world.deliver()
    for _ in range(4):
        world.wait()
    assert (world.level(), shop.level("A"), world.conflicts()) == (50, 50, [])
