"""The ranked register and its max, min and first-write-wins variants, embedded and remote."""

from datetime import UTC, date, datetime
from decimal import Decimal

import pytest

from crdtsync.errors import InvalidValue, ValueTooLarge


@pytest.fixture(params=["key", "field"])
def objects(request, node):
    return node if request.param == "key" else node.map("m")


def test_the_greatest_rank_wins(objects):
    price = objects.rankedregister("price")
    assert (price.value, price.rank, price.exists) == (None, None, False)
    for value, rank, winner in ("b", (2, 1), "b"), ("a", (1, 9), "b"), ("c", (2, 2), "c"), ("a", (2, 2), "a"):
        price.set(value, rank=rank)
        assert price.value == objects.get("price") == winner
    assert price.rank == (2, 2)
    price.clear()
    price.set("low", rank=0)
    assert price.value == "low"


def test_a_write_that_loses_or_repeats_makes_no_event(node):
    node.rankedregister("r").set("a", rank=5)
    clock = node.clock()
    node.rankedregister("r").set("b", rank=4)
    node.rankedregister("r").set("a", rank=5)
    assert node.clock() == clock


def test_max_and_min(objects):
    for value in 3, Decimal("7.5"), -1.5, 2**70:
        objects.maxregister("max").set(value)
        objects.minregister("min").set(value)
    assert (objects.maxregister("max").value, objects.minregister("min").value) == (2**70, -1.5)
    for day in 5, 9, 7:
        objects.maxregister("day").set(date(2026, 1, day))
    assert objects.get("day") == date(2026, 1, 9)


def test_the_first_write_wins(objects):
    first = objects.fwwregister("first")
    first.set("a")
    first.set("b")
    first.set("c", at=datetime(2200, 1, 1, tzinfo=UTC))
    assert first.value == "a"
    first.set("d", at=1000)
    first.set("e", at=1000)
    assert first.value == "d"


def test_bad_ranks_are_refused(node):
    register = node.rankedregister("r")
    register.set("a", rank=1)
    for rank, text in (None, "no order"), ({"a": 1}, "no order"), ("2", "does not compare"):
        with pytest.raises(InvalidValue, match=text):
            register.set("b", rank=rank)
    node.rankedregister("pair").set("a", rank=(1, 5))
    with pytest.raises(InvalidValue, match="does not compare"):
        node.rankedregister("pair").set("b", rank=(1, "a"))
    node.delete("pair")
    with pytest.raises(ValueTooLarge):
        register.set("b", rank="x" * 2000)
    assert [tuple(item) for item in node.items()] == [("r", "rankedregister", "a")]
