"""Sales, receipts and restocks under random schedules, with late and lost webhooks, lost answers and restarts."""

import math
import random
import time

import pytest

from crdtsync.hub.commerce.stock.posted import Posted
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.store import state
from tests.hub.helpers import flow, system
from tests.hub.stock.world import ERP, LAG, shop_flows
from tests.lengths import long_seeds

FILE = (
    '[entities.item.fields]\nstock = {{ merge = "ledger"{locations} }}\n'
    + system("erp")
    + flow("erp", "in", 'resource = "items"\nkey = "sku"\nmap = {{ {counted} = "stock" }}')
    + flow("erp", "in", 'resource = "receipts"\nkey = "sku"\nmovements = "stock"')
    + shop_flows("shop", 'unexplained = "{policy}"\nsells = {{ margin = {margin} }}')
    + shop_flows("other", 'unexplained = "{policy}"')
)
OPENING = 1000


class Day:
    """What happens in two shops and a warehouse, and what the stock really is."""

    def __init__(self, world, shops, policy, margin, rng):
        self.world, self.shops, self.policy, self.margin, self.rng = world, shops, policy, margin, rng
        self.lost_answers = rng.choice([0, 1])
        # Nothing tells an unanswered write from the same amount that staff have typed, which matters under `adjust`.
        self.typed_amounts = [300] if policy == "adjust" and self.lost_answers else [1, -1, -4, 30]
        self.stock = OPENING  # without what staff have typed into a shop
        self.typed = []  # (time, shop, amount)
        self.orders = []  # (shop, id, units) of those that can be cancelled
        self.received = 0
        self.allowed, self.undelivered = dict.fromkeys(shops, 0), dict.fromkeys(shops, 0)
        self.late = {name: [] for name in shops}

    def act(self):
        name = self.rng.choice(sorted(self.shops))
        actions = {
            self.sell: 8,
            self.cancel: 2,
            self.receive: 3,
            self.type_in: 1,
            self.webhooks: 8,
            self.deliver: 8,
        }
        actions |= {self.poll: 4, self.judge: 4, self.lose_answer: self.lost_answers, self.restart: 0.3, self.sleep: 8}
        self.rng.choices(list(actions), list(actions.values()))[0](name)

    def sell(self, name):
        units = self.rng.randint(1, 3)
        self.orders.append((name, self.shops[name].sell("A", units), units))
        self.stock -= units

    def cancel(self, _):
        if self.orders:
            name, id, units = self.orders.pop(self.rng.randrange(len(self.orders)))
            self.shops[name].cancel(id)
            self.stock += units

    def receive(self, _):
        self.world.erp("receipts", sku="A", amount=(amount := self.rng.choice([1, 2, 3, 10, -1, -2])))
        self.stock, self.received = self.stock + amount, self.received + amount

    def type_in(self, name):
        self.shops[name].move("A", amount := self.rng.choice(self.typed_amounts))
        self.typed.append((time.time(), name, amount))

    def webhooks(self, name):
        waiting, arriving = self.late[name] + self.shops[name].take_webhooks(), []
        self.late[name] = []
        for event in waiting:
            self.rng.choices([arriving, self.late[name], []], [3, 2, 1])[0].append(event)
        self.rng.shuffle(arriving)
        self.world.channels[name].intake.apply(arriving, Origin("inbox", time.time()))

    def deliver(self, name):
        """No write raises the level beyond the allowance.  A repeat is as old as its first attempt."""
        shop, channel = self.shops[name], self.world.channels[name]
        count = len(shop.written)
        self.allowed[name] = max(self.allowed[name], self.allowance(name))
        channel.deliver(["A"])
        intent = self.world.link(name).intent
        if intent is not None:  # a sale of the same size can pass for this write
            self.undelivered[name] += max(intent.known["stock"] - intent.values["stock"], 0)
        if any(after > before for _, before, after in shop.written[count:]):
            added = sum(after - before for _, before, after in shop.written)
            assert added <= self.allowed[name] + self.undelivered[name]
        if intent is None:
            self.allowed[name] = -math.inf

    def poll(self, name):
        self.world.channels[name].poll()

    def judge(self, name):
        channel = self.world.channels[name]
        self.deliver(name)
        channel.judge.run(channel.connector)

    def lose_answer(self, name):
        setattr(self.shops[name], self.rng.choice(["lost_answers", "lost_requests"]), 1)

    def restart(self, _):
        self.world.restart()

    def sleep(self, _):
        self.world.sleep(self.rng.choice([0.3, 2, 10, LAG / 2]))

    def allowance(self, name):
        """What the hub may have added to a shop in all: the movements elsewhere that it knows, and old differences."""
        (elsewhere,) = self.shops.keys() - {name}
        rows = (
            self.world.store.rows.get(state.DOCUMENTS + state.digest("item", f"{elsewhere}.orders", "stock", id))
            for id in self.shops[elsewhere].orders
        )
        known = self.received + sum(line.amount for row in rows if row for line in Posted.of(row).lines)
        old = [(where == name, amount) for at, where, amount in self.typed if at <= time.time() - LAG]
        if self.policy == "adjust":
            return known + sum(amount for is_own, amount in old if not is_own and amount > 0)
        return known - sum(amount for is_own, amount in old if is_own and amount < 0)


SEEDS = [*range(3), *long_seeds(range(3, 200))]


@pytest.mark.long
@pytest.mark.parametrize("seed", SEEDS)
def test_no_shop_is_raised_without_a_cause_and_all_ends_equal(start, shop, other, seed):
    rng, policy, margin = random.Random(seed), ("correct", "adjust", "conflict")[seed % 3], seed % 2
    locations, counted = (', locations = ["a", "b"]', "stock_b") if seed % 4 == 3 else ("", "stock")
    world = start(FILE.format(locations=locations, counted=counted, policy=policy, margin=margin))
    shop.add("A", OPENING - margin)
    other.add("A", OPENING)
    world.erp("items", sku="A", stock=OPENING)
    world.sync()
    world.sleep(5)
    day = Day(world, {"shop": shop, "other": other}, policy, margin, rng)
    for _ in range(250):
        day.act()
    for _ in range(5):
        world.wait()
    stock = day.stock + sum(amount for *_, amount in day.typed if policy == "adjust")
    for _ in day.shops:
        for conflict in world.conflicts()[:1]:
            level = stock - margin * (conflict["sides"][0]["system"] == "shop")
            world.resolve(conflict["id"], **({"value": level} if policy == "adjust" else {"side": "hub"}))
        world.wait()
    assert (shop.level("A") + margin, other.level("A"), world.level(), world.conflicts()) == (stock, stock, stock, [])


@pytest.mark.parametrize("seed", [2, 23, *long_seeds(range(24, 300))])
def test_orders_that_are_cancelled_before_they_are_read_cause_no_verdict(start, shop, seed):
    rng = random.Random(seed)
    world = start('[entities.item.fields]\nstock = "ledger"\n' + ERP + shop_flows("shop", 'unexplained = "adjust"'))
    shop.add("A", OPENING)
    world.erp("items", sku="A", stock=OPENING)
    world.sync()
    world.sleep(5)
    day = Day(world, {"shop": shop}, "adjust", 0, rng)
    actions = {
        day.sell: 5,
        day.cancel: 5,
        day.webhooks: 3,
        lambda _: shop.take_webhooks(): 4,
        lambda _: world.step(): 5,
        lambda _: world.sleep(rng.choice([0.3, 2, 10, LAG / 2, LAG + 1])): 8,
    }
    for _ in range(150):
        rng.choices(list(actions), list(actions.values()))[0]("shop")
    for _ in range(5):
        world.wait()
    assert (world.verdicts(), shop.level("A"), world.level()) == ([], day.stock, day.stock)
