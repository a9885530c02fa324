"""A bounded counter never oversells, under any partition, with transfers and reservations."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from crdtsync.datatypes import bounded, reservations, rights
from crdtsync.datatypes.escrow import Accounts
from crdtsync.datatypes.registry import DELETE
from crdtsync.errors import Insufficient, ReservationEnded, RightsElsewhere
from crdtsync.rows import keys
from tests.datatypes.replica import Network, Replica
from tests.laws import seeds
from tests.lengths import first_few

PLACES = [keys.top("stock", bounded.CODE), keys.top("item", keys.MAP).inside("stock", bounded.CODE)]
STEPS = 250
TTL = 20  # microseconds; a step advances the clock by up to 4


class Shop:
    """Replicas that sell from one counter, and a record of the operations that they acknowledged."""

    def __init__(self, seed: int) -> None:
        self.rng, self.place = random.Random(seed), PLACES[seed % 2]
        self.network = Network(self.rng, self.rng.randint(2, 4))
        self.members = [replica.node for replica in self.network.replicas]
        self.added = self.sold = 0
        self.open: dict[tuple[str, str], tuple[int, int]] = {}  # (node, id) -> (amount, until)
        self.committed: set[tuple[str, str]] = set()
        self.seen: Counter[str] = Counter()

    def step(self) -> None:
        replica = self.rng.choice(self.network.replicas)
        replica.now += self.rng.randrange(5)
        actions = [self.increment, self.decrement, self.reserve, self.commit, self.release, self.upkeep, self.gossip]
        (action,) = self.rng.choices(actions, [1, 3, 3, 3, 1, 4, 8])
        try:
            action(replica)
        except RightsElsewhere as error:
            needed = error.amount
            replica.transact(lambda txn: rights.request(txn, self.place, needed))
        except Insufficient:
            self.seen["sold out"] += 1

    def increment(self, replica: Replica) -> None:
        amount = self.rng.randint(1, 9)
        replica.call(bounded.INCREMENT, self.place, amount)
        self.added += amount

    def decrement(self, replica: Replica) -> None:
        amount = self.rng.randint(1, 3)
        replica.call(bounded.DECREMENT, self.place, amount)
        self.sold += amount

    def reserve(self, replica: Replica) -> None:
        """Reserve under one of a few ids, so that some ids repeat. An id includes its node and amount."""
        amount = self.rng.randint(1, 3)
        key = replica.node, f"{replica.node}-{amount}-{self.rng.randrange(6)}"
        replica.call(bounded.RESERVE, self.place, (key[1], amount, TTL / 1e6))
        if key not in self.committed and not self._is_open(replica, key):
            self.open[key] = amount, replica.now + TTL

    def commit(self, replica: Replica) -> None:
        key = self._some_reservation(replica)
        if key in self.committed or self._is_open(replica, key):
            replica.call(bounded.COMMIT, self.place, key[1])
            self.sold += self.open.pop(key, (0, 0))[0]
            self.committed.add(key)
        else:
            with pytest.raises(ReservationEnded):
                replica.call(bounded.COMMIT, self.place, key[1])

    def release(self, replica: Replica) -> None:
        key = self._some_reservation(replica)
        if key in self.committed:
            with pytest.raises(ReservationEnded):
                replica.call(bounded.RELEASE, self.place, key[1])
        else:
            replica.call(bounded.RELEASE, self.place, key[1])
            self.open.pop(key, None)

    def _some_reservation(self, replica: Replica) -> tuple[str, str]:
        known = sorted(key for key in (*self.open, *self.committed) if key[0] == replica.node)
        return self.rng.choice(known or [(replica.node, "unknown")])

    def _is_open(self, replica: Replica, key: tuple[str, str]) -> bool:
        return key in self.open and self.open[key][1] > replica.now

    def upkeep(self, replica: Replica) -> None:
        """Run the background job with a random view of which members are reachable."""
        for rowkey, _ in replica.scan(reservations.HEAD):
            if reservations.owner_of(rowkey) == replica.node:
                reservations.expire(replica, rowkey)
        self.open = {key: held for key, held in self.open.items() if key[0] != replica.node or held[1] > replica.now}
        reachable, before = self.rng.sample(self.members, 2), self.accounts(replica).rights[replica.node]
        if self.rng.random() < 0.05:
            rights.hand_over(replica, self.place, next(name for name in reachable if name != replica.node))
            self.open = {key: held for key, held in self.open.items() if key[0] != replica.node}
        else:
            rights.rebalance(replica, self.place, self.members, reachable)
        self.seen["transfers"] += self.accounts(replica).rights[replica.node] < before

    def gossip(self, replica: Replica) -> None:
        self.network.step()

    def accounts(self, replica: Replica) -> Accounts:
        return Accounts.of(replica, self.place)


@pytest.mark.parametrize("seed", first_few(seeds(90), 10))
def test_sales_never_exceed_increments(seed: int) -> None:
    shop = Shop(seed)
    for _ in range(STEPS):
        shop.step()
        assert shop.sold + sum(amount for amount, _ in shop.open.values()) <= shop.added
        for replica in shop.network.replicas:
            accounts = shop.accounts(replica)  # not `value`, which hides an overdraft
            assert min((*accounts.rights.values(), *accounts.reserved.values()), default=0) >= 0
    for replica in shop.network.replicas:
        replica.now += TTL
        shop.upkeep(replica)
    shop.network.converge()
    for replica in shop.network.replicas:
        assert replica.value(shop.place) == shop.added - shop.sold, "expired reservations must be returned to the stock"
        assert shop.accounts(replica).reserved.total() == 0


def test_random_histories_sell_out_and_transfer_rights() -> None:
    shop = Shop(0)
    for _ in range(2 * STEPS):
        shop.step()
    assert shop.seen["sold out"] and shop.seen["transfers"] and shop.committed


@pytest.mark.parametrize("seed", seeds(30))
def test_any_node_can_sell_the_remaining_stock(seed: int) -> None:
    shop = Shop(seed)
    for _ in range(STEPS // 2):
        shop.step()
    seller, replicas = shop.network.replicas[0], shop.network.replicas
    shop.increment(replicas[-1])
    for replica in replicas:
        replica.now = 10**9  # all reservations and requests have expired
        shop.upkeep(replica)
    shop.network.converge()
    left = shop.added - shop.sold
    rights.request(seller, shop.place, left)
    shop.network.converge()
    for replica in replicas:
        rights.rebalance(replica, shop.place, shop.members, shop.members)
    shop.network.converge()
    seller.call(bounded.DECREMENT, shop.place, left)
    assert seller.value(shop.place) == 0


def test_reclaimed_rights_and_reservations_are_sold_once() -> None:
    gone, heir, place = Replica(1), Replica(2), PLACES[0]
    gone.call(bounded.INCREMENT, place, 10)
    gone.call(bounded.DECREMENT, place, 1)
    gone.call(bounded.RESERVE, place, ("cart", 4, 60))
    heir.merge(gone)
    assert [heir.call(bounded.RECLAIM, place, gone.node) for _ in range(2)] == [9, 0]
    heir.call(bounded.DECREMENT, place, 9)
    with pytest.raises(Insufficient):
        heir.call(bounded.DECREMENT, place, 1)


@pytest.mark.parametrize("seed", seeds(30))
def test_a_counter_that_is_deleted_after_all_sales_leaves_no_rows(seed: int) -> None:
    shop = Shop(seed)
    for _ in range(STEPS // 2):
        shop.step()
    for replica in shop.network.replicas:  # a release concurrent with the deletion would survive, like an increment
        replica.now += TTL
        shop.upkeep(replica)
    shop.network.converge()
    deleter, other = shop.network.replicas[:2]
    deleter.call(DELETE, shop.place)
    rights.hand_over(other, shop.place, deleter.node)  # a transfer races with the deletion
    shop.network.converge()
    for replica in shop.network.replicas:
        replica.now += 2 * reservations.REMEMBERED_US
        shop.upkeep(replica)
        rights.rebalance(replica, shop.place, shop.members, shop.members)
        shop.network.converge()
    assert not any(replica.rows for replica in shop.network.replicas)
