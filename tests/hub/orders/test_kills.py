"""A hub process is killed at random moments, while webhooks are late, doubled and lost, and answers are lost."""

import random
import threading
import time
from collections import Counter
from contextlib import closing

import pytest

from crdtsync.devtools.ports import free_port
from tests.hub.orders.cycle import DATABASES, OPENS_ACCOUNTS, connect, hub_file, shipped
from tests.hub.test_kills import HubProcess
from tests.lengths import KILLS, long_share
from tests.system.integration.waiting import eventually

EMAILS = [f"buyer{number}@example.com" for number in range(4)]


class Business:
    """Sells in the shops and works in the ERP.  An order is known by its quantity of A, which no other has."""

    def __init__(self, erp, shops, seed):
        self.erp, self.shops, self.random = erp, shops, random.Random(seed)
        self.accounts = {shop: [shop.add_customer(email, "Buyer") for email in EMAILS] for shop in shops.values()}
        self.sales, self.handled, self.cancelled = {}, set(), set()
        self.shipments, self.notes, self.refunds = {}, {}, Counter()

    @staticmethod
    def lines(size):
        return {"A": size, "B": 2, "C": 1}

    def step(self):
        shop = self.random.choice(list(self.shops.values()))
        size = len(self.sales) + 1
        self.sales[size] = shop, shop.sell(self.lines(size), customer=self.random.choice([None, *self.accounts[shop]]))
        self.shipments[size], self.notes[size] = [], []
        if self.random.random() < 0.1:
            shop.lose_answers(1)
        self.handle_new_orders()

    def handle_new_orders(self):
        for order, lines in self.erp.orders().items():
            if (size := lines.get("A")) and size not in self.handled:
                self.handled.add(size)
                self.random.choice([self.ship, self.ship, self.cancel, self.refund])(order, size)
                if self.random.random() < 0.5:
                    self.erp.note(order, f"note {size}")
                    self.notes[size].append(f"note {size}")

    def ship(self, order, size):
        for part, quantities in enumerate([{"A": size, "B": 1}, {"B": 1, "C": 1}][: self.random.randint(1, 2)]):
            self.erp.ship(order, f"T{size}-{part}", quantities)
            self.shipments[size].append((f"T{size}-{part}", quantities))

    def cancel(self, order, size):
        self.erp.cancel(order)
        self.cancelled.add(size)

    def refund(self, _, size):
        shop, sale = self.sales[size]
        shop.refund(sale, {"C": 1})
        self.refunds[size] += 1

    def unhandled(self):
        self.handle_new_orders()
        return self.sales.keys() - self.handled

    def expected(self):
        return {size: (self.shipments[size], self.notes[size], size in self.cancelled) for size in self.sales}

    def in_shops(self):
        return {
            size: (shipped(shop, sale), shop.notes(sale), shop.order_status(sale) == "cancelled")
            for size, (shop, sale) in self.sales.items()
        }


class Reader(threading.Thread):
    """Notes every order that it sees without all of its lines."""

    def __init__(self, erp):
        super().__init__()
        self.erp, self.halves, self.done = erp, [], threading.Event()
        self.start()

    def run(self):
        while not self.done.wait(0.02):
            self.halves += [lines for lines in self.erp.orders().values() if len(lines) != 3]

    def close(self):
        self.done.set()
        self.join()


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("erp", DATABASES, indirect=True)
@pytest.mark.parametrize("seed", long_share([1, 2], at_least=1))
def test_everything_arrives_once(tmp_path, erp, shops, seed):
    port, business = free_port(), Business(erp, shops, seed)
    erp(f"INSERT INTO customers (email) VALUES ('{EMAILS[0]}'), ('only@example.com')")
    (tmp_path / "hub.toml").write_text(hub_file(erp, shops, OPENS_ACCOUNTS, port=port))
    connect(shops, f"127.0.0.1:{port}")
    for shop in shops.values():
        shop.faults(duplicate=0.2, reorder=0.3, lose=0.2, seed=seed)
    for _ in range(20):
        business.step()
    with closing(HubProcess(tmp_path, port)) as process, closing(Reader(erp)) as reader:
        for _ in range(KILLS):
            process.start()
            eventually(process.listens, True)
            for _ in range(business.random.randint(5, 40)):
                business.step()
                time.sleep(0.1)
            process.close()
        process.start()
        eventually(business.unhandled, set())
        sizes, expected = list(business.sales), business.expected()
        eventually(business.in_shops, expected)
        refunded = "SELECT l.quantity FROM refunds r JOIN order_lines l ON l.order_id = r.order_id AND sku = 'A'"
        eventually(lambda: Counter(size for (size,) in erp(refunded)), business.refunds)
        for shop in shops.values():
            everybody = [*EMAILS, "only@example.com"]
            eventually(lambda: sorted(each["email"] for each in shop.customers()), everybody)  # noqa: B023
    assert reader.halves == []
    assert sorted(erp.orders().values(), key=lambda lines: lines["A"]) == list(map(business.lines, sizes))
    assert erp.emails() == ["ada@shop.example", *EMAILS, "only@example.com"]
    assert business.in_shops() == expected
    assert [shop.money_moved for shop in shops.values()] == [0, 0]
