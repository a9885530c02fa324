"""The bounded counter on one node, embedded and remote."""

from concurrent.futures import ThreadPoolExecutor
from threading import Timer

import pytest

from crdtsync.errors import Insufficient, InvalidValue, MembershipMisuse, NegativeStep, ReservationEnded
from tests.system.integration.waiting import until


@pytest.fixture(params=["key", "field"])
def stock(request, node):
    counter = node.boundedcounter("stock") if request.param == "key" else node.map("m").boundedcounter("stock")
    counter.increment(10)
    return counter


def test_concurrent_decrements_do_not_oversell(stock):
    def buy(_):
        try:
            stock.decrement()
        except Insufficient:
            return 0
        return 1

    with ThreadPoolExecutor(8) as pool:
        assert sum(pool.map(buy, range(40))) == 10
    assert stock.value == 0


def test_a_refused_decrement_changes_nothing(node, stock):
    with pytest.raises(Insufficient, match="holds 10") as refusal:
        stock.decrement(11)
    error = refusal.value
    assert (error.key, error.path, error.amount, error.available) == (stock.key, stock.path, 11, 10)
    with pytest.raises(Insufficient), node.batch():
        node.flag("ordered").enable()
        stock.decrement(6)
        stock.decrement(6)
    for call in stock.increment, stock.decrement, stock.reserve:
        with pytest.raises(NegativeStep):
            call(-1)
    assert (stock.value, stock.rights, "ordered" in node) == (10, {node.name: 10}, False)


def test_a_decrement_with_a_timeout_waits_for_a_restock(stock):
    restock = Timer(0.05, stock.increment, [5])
    restock.start()
    stock.decrement(12, timeout=30)
    restock.join()
    assert stock.value == 3


def test_a_decrement_is_on_disk_when_it_returns(open_data, deployment):
    stock = open_data(durability="os").boundedcounter("stock")
    store = deployment.nodes[0].local.store
    stock.increment(2)
    stock.decrement()
    assert store.wal.synced_record == store.wal.last_record


def test_a_reservation_is_committed_or_released_once(stock):
    first, second = stock.reserve(3), stock.reserve(4, id="order-2")
    stock.reserve(4, id="order-2")
    assert (stock.value, stock.reserved) == (3, 7)
    for _ in range(2):
        first.commit()
        second.release()
    assert (stock.value, stock.reserved) == (7, 0)
    for ended in first.release, second.commit:
        with pytest.raises(ReservationEnded):
            ended()
    with pytest.raises(InvalidValue, match="is for 3"):
        stock.reserve(1, id=first.id)


def test_a_reservation_is_a_context_manager(stock):
    with stock.reserve(2):
        pass
    with pytest.raises(RuntimeError), stock.reserve(5):
        raise RuntimeError
    assert (stock.value, stock.reserved) == (8, 0)


def test_a_reservation_expires(stock):
    late = stock.reserve(10, ttl=0.05)
    until(lambda: stock.value == 10, 30)
    with pytest.raises(ReservationEnded):
        late.commit()
    assert (stock.value, stock.reserved) == (10, 0)


def test_a_release_does_not_bring_a_deleted_counter_back(node, stock):
    held = stock.reserve(4)
    node.delete(stock.key)
    held.release()
    assert list(node.keys()) == []


def test_the_rights_of_a_member_cannot_be_reclaimed(node, stock):
    with pytest.raises(MembershipMisuse):
        stock.reclaim(node.name)
    assert stock.reclaim("stranger") == 0


def test_reservations_end_with_their_counter(node, stock):
    old = stock.reserve(4, id="again")
    stale = stock.reserve(1)
    node.delete(stock.key)
    stock.increment(10)
    stock.reserve(4, id=old.id)
    stale.release()
    assert (stock.value, stock.reserved) == (6, 4)
