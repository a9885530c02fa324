"""The ledger, embedded and remote."""

import time
from datetime import UTC, datetime, timedelta

import pytest

from crdtsync.errors import InvalidKey, InvalidValue

DAY = 86_400


@pytest.fixture(params=["key", "field"])
def stock(request, node):
    return node.ledger("stock") if request.param == "key" else node.map("m").ledger("stock")


def test_an_id_counts_once_and_can_be_revised(stock):
    stock.count(10)
    for _ in range(3):
        stock.post("order-1", -2)
    stock.post("order-2", -1)
    assert stock.value == 7
    stock.post("order-1", 0)
    assert stock.value == 9


def test_the_latest_count_supersedes_earlier_movements(stock):
    assert (stock.value, stock.counted_at, stock.exists) == (0, None, False)
    for at in range(1, 41):
        stock.post(f"m{at}", 1, at=at)
    assert stock.value == 40
    stock.count(100, at=30)
    stock.count(500, at=20)
    stock.post("late", -50, at=30)
    assert (stock.value, stock.counted_at) == (110, datetime.fromtimestamp(30, UTC))
    stock.count(7)
    stock.post("m40", 1)
    stock.post("next", 1)
    assert stock.value == 8


def test_after_a_fold_a_late_movement_counts_and_a_repeated_one_does_not(stock):
    now = time.time()
    stock.post("counted", -20, at=now - 91 * DAY)
    stock.count(100, at=now - 90 * DAY)
    stock.post("old", -10, at=now - 40 * DAY)
    stock.fold(now)
    stock.post("late", -2, at=now - 50 * DAY)
    assert stock.value == 88
    stock.post("old", -10)
    stock.post("old", -10, at=now)
    stock.post("counted", -20, at=now - 91 * DAY)
    assert stock.value == 88


def test_folding_keeps_the_value_and_frees_the_movements(node):
    stock = node.ledger("stock")
    with node.batch():
        for at in range(1, 2501):
            stock.post(f"m{at}", 2, at=at)
    stock.fold(2500)
    assert (len(stock.entries), stock.counted_at) == (2500, None)
    stock.count(50, at=2400)
    stock.fold(2300)
    assert (stock.value, len(stock.entries)) == (250, 1 + 200)
    stock.fold(2500)
    assert (stock.value, len(stock.entries), stock.counted_at.timestamp()) == (250, 1 + 100, 2400)
    stock.post("m1", 2, at=1)
    assert stock.value == 250


def test_a_fold_spares_the_movements_that_may_be_retried(stock):
    now = time.time()
    stock.post("old", -10, at=now - 31 * DAY)
    stock.post("recent", -1, at=now - 29 * DAY)
    stock.count(100)
    stock.fold(now + DAY)
    stock.post("recent", -1)
    assert (stock.value, [entry.get("id") for entry in stock.entries]) == (100, [None, "recent"])
    stock.fold(now + DAY, keep=timedelta(days=1))
    assert (stock.value, len(stock.entries)) == (100, 1)


def test_a_count_from_a_fast_clock_lets_no_movement_be_folded(stock):
    stock.post("sale", -2, at=20)
    stock.count(50, at=time.time() + DAY)
    stock.fold(30)
    stock.count(10, at=10)
    assert stock.value == 8


@pytest.mark.long
def test_a_record_shows_the_ledger_balance(node):
    node.map("m").update({"a": 1, "z": 2})
    for number in range(100):
        node.map("m").ledger("stock").post(str(number), 1)
        assert node.get("m") == {"a": 1, "stock": number + 1, "z": 2}
    assert [item.value for item in node.items()] == [node.map("m").value]
    del node.map("m")["stock"]
    assert node.get("m") == {"a": 1, "z": 2}


def test_bad_arguments_are_refused(stock):
    for amount, at in (1.5, None), (True, None), (1, datetime(2026, 1, 1)), (1, "now"), (1, 1.8e12):
        with pytest.raises(InvalidValue):
            stock.post("a", amount, at=at)
    with pytest.raises(InvalidKey, match="id"):
        stock.post(7, 1)
    with pytest.raises(InvalidValue, match="keep"):
        stock.fold(1, keep=-1)
    assert not stock.exists
