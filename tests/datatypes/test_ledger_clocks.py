"""Ledgers whose entries were dated by wrong clocks."""

import time

import pytest

import crdtsync
from tests.web.light.device import Device, now_ms, op
from tests.web.serving import served

HOUR, YEAR = 3600, 365 * 86400


@pytest.fixture
def node():
    with crdtsync.open(None) as node:
        yield node


def test_a_recount_includes_a_sale_that_has_inherited_a_date_in_the_future(crdtsync_cluster):
    cluster = crdtsync_cluster(1)
    stock, till = cluster[0].ledger("jam"), cluster.add_edge()
    stock.count(50, at=time.time() + YEAR)
    cluster.wait_converged()
    cluster.partition(till)
    till.ledger("jam").post("offline", -2)
    stock.count(70)
    cluster.heal()
    cluster.wait_converged()
    stock.count(60)
    stock.post("next", -1)
    assert stock.value == 59


def test_a_backdated_recount_leaves_the_sales_that_may_have_followed_it(node):
    stock = node.ledger("jam")
    stock.count(50, at=time.time() + YEAR)
    stock.post("just now", -2)
    stock.count(70, at=time.time() - HOUR)
    assert stock.value == 68
    stock.count(60)
    assert stock.value == 60


def test_a_member_with_a_slow_clock_drops_no_sale_for_an_old_count(node):
    """The other nodes' entries are an hour ahead of it."""
    stock, now = node.ledger("jam"), time.time() + HOUR
    stock.count(100, at=now - 600)
    stock.post("sold", -2, at=now - 300)
    stock.count(100, at=now - 3 * HOUR)
    assert stock.value == 98


def test_a_count_in_the_future_does_not_date_a_browsers_other_writes(node):
    node.ledger("jam").count(50, at=time.time() + YEAR)
    device = Device()
    with served(node) as api:
        device.write(op("ledger.post", "jam", ["sold", -2]), at=now_ms() + HOUR * 1000)
        device.write(op("ledger.count", "tea", [10]))
        device.upload(api)
        assert node.ledger("jam").value == 48
        assert node.ledger("tea").counted_at.timestamp() <= time.time()
        device.write(op("ledger.count", "jam", [70]), at=now_ms() + HOUR * 1000)
        device.upload(api)
    node.ledger("jam").post("order", -5, at=time.time() + 1)
    assert node.ledger("jam").value == 65
