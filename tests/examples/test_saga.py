"""examples/saga.py: every outcome, with a crash before and after every batch."""

import itertools
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

import crdtsync
from examples import saga
from examples.saga import Checkout, Order, Refused
from tests.system.integration.waiting import until

KEY = "order:1"


class Crash(BaseException):
    """Stands in for the end of the process."""


class FakeProvider:
    """Idempotent, like a real one. `done` lists the effects; `errors` has the exception that an operation raises."""

    def __init__(self, **errors):
        self.errors, self.done = errors, []

    def _call(self, operation):
        if operation in self.errors:
            raise self.errors[operation]
        if operation not in self.done:
            self.done.append(operation)

    def charge(self, key, cents):
        self._call("charge")

    def refund(self, key):
        self._call("refund")

    def ship(self, key, sku, quantity):
        self._call("ship")


class CrashingNode:
    """A node whose user crashes at the n-th point. Each batch has two: just before it commits, and just after."""

    def __init__(self, node, point):
        self._node, self._left = node, point

    def __getattr__(self, name):
        return getattr(self._node, name)

    def __contains__(self, key):
        return key in self._node

    @contextmanager
    def batch(self, **options):
        with self._node.batch(**options):
            yield
            self._point()
        self._point()

    def _point(self):
        self._left -= 1
        if self._left < 0:
            raise Crash


@pytest.fixture
def node(crdtsync_node):
    crdtsync_node.boundedcounter("stock:widget").increment(10)
    return crdtsync_node


def stock_of(node):
    stock = node.boundedcounter("stock:widget")
    assert stock.reserved == 0
    return stock.value


@pytest.mark.parametrize(
    ("quantity", "refused", "cancelled_at", "done", "left", "attention"),
    [
        (3, [], None, ["charge", "ship"], 7, {}),
        (11, [], "reserve", [], 10, {}),
        (3, ["charge"], "pay", [], 10, {}),
        (3, ["ship"], "ship", ["charge", "refund"], 10, {}),
        (3, ["ship", "refund"], "ship", ["charge"], 10, {KEY: {"refund": "no"}}),
    ],
    ids=["shipped", "out of stock", "declined", "undeliverable", "refund fails"],
)
def test_a_crash_does_not_change_the_outcome(quantity, refused, cancelled_at, done, left, attention):
    for point in itertools.count():
        provider, order = FakeProvider(**dict.fromkeys(refused, Refused("no"))), Order("widget", quantity, 500)
        with crdtsync.open(None) as node:
            node.boundedcounter("stock:widget").increment(10)
            crashed = False
            try:
                Checkout(CrashingNode(node, point), provider).place(KEY, order)
            except Crash:
                crashed = True
            checkout = Checkout(node, provider)
            checkout.resume()
            if point == 0:  # the order was never stored
                assert (KEY in node, provider.done, stock_of(node)) == (False, [], 10)
                continue

            stored = node.map(KEY).to(Order)
            assert (stored.todo, stored.cancelled and stored.cancelled.split(":")[0]) == ([], cancelled_at)
            assert checkout.place(KEY, order) == stored
            assert (provider.done, stock_of(node), checkout.needs_attention()) == (done, left, attention)
        if not crashed:
            break
    assert point >= 4


@pytest.mark.long
def test_it_resumes_after_the_process_is_killed(tmp_path):
    program = """
import os, signal, sys
import crdtsync
from examples.saga import Checkout, DemoProvider, Order

class Fatal(DemoProvider):
    def ship(self, key, sku, quantity):
        os.kill(os.getpid(), signal.SIGKILL)

node = crdtsync.open(sys.argv[1])
node.boundedcounter("stock:widget").increment(10)
Checkout(node, Fatal()).place("order:1", Order("widget", 3, 500))
"""
    killed = subprocess.run([sys.executable, "-c", program, tmp_path], cwd=Path(__file__).parents[2], timeout=120)
    assert killed.returncode == -signal.SIGKILL
    with crdtsync.open(tmp_path) as node:
        provider = FakeProvider()
        Checkout(node, provider).resume()
        assert (provider.done, stock_of(node)) == (["ship"], 7)


def test_an_unknown_outcome_is_retried_not_compensated(node):
    provider = FakeProvider(charge=TimeoutError())
    checkout = Checkout(node, provider)
    with pytest.raises(TimeoutError):
        checkout.place(KEY, Order("widget", 3, 500))
    provider.errors.clear()
    checkout.resume()
    assert (provider.done, stock_of(node)) == (["charge", "ship"], 7)


def test_a_reservation_that_expires_during_an_outage_is_refunded(node):
    provider = FakeProvider(charge=TimeoutError())
    checkout = Checkout(node, provider, hold=0.01)
    with pytest.raises(TimeoutError):
        checkout.place(KEY, Order("widget", 3, 500))
    until(lambda: node.boundedcounter("stock:widget").reserved == 0, 30)
    provider.errors.clear()
    assert checkout.run(KEY).cancelled.startswith("confirm:")
    assert (provider.done, stock_of(node)) == (["charge", "refund"], 10)


def test_a_failed_compensation_waits_for_a_person(node):
    provider = FakeProvider(ship=Refused("too heavy"), refund=Refused("card closed"))
    checkout = Checkout(node, provider)
    checkout.place(KEY, Order("widget", 3, 500))
    assert checkout.retry(KEY).failed == {"refund": "card closed"}

    provider.errors.clear()
    checkout.resume()
    assert (provider.done, checkout.needs_attention()) == (["charge"], {KEY: {"refund": "card closed"}})

    checkout.retry(KEY)
    assert (provider.done, checkout.needs_attention(), stock_of(node)) == (["charge", "refund"], {}, 10)


def test_it_runs_as_a_script(capsys):
    saga.main()
    assert capsys.readouterr().out.splitlines() == [
        "order:1 shipped",
        "order:2 cancelled at pay: card declined",
        "order:3 cancelled at ship: too heavy",
        "stock: {'stock:anvil': 1, 'stock:widget': 8}",
        "needs attention: {'order:3': {'refund': 'card closed'}}",
    ]
