"""examples/shop.py under uvicorn with two workers, on one node and on two."""

import os
import re
import signal
import subprocess
import sys
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from threading import Barrier

import httpx
import pytest

import crdtsync
from crdtsync.testing import Cluster
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long

ROOT = Path(__file__).parents[2]
BUYERS = 40


@contextmanager
def running(arguments, log, **environment):
    """Run a command that starts two uvicorn workers, and yield its URL."""
    with log.open("w") as output:
        process = subprocess.Popen(
            [sys.executable, *arguments],
            cwd=ROOT,
            env={**os.environ, **environment},
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
    try:
        until(lambda: log.read_text().count("startup complete") >= 2 or process.poll() is not None, 120)
        assert process.poll() is None, log.read_text()
        yield re.search(r"http://127\.0\.0\.1:\d+", log.read_text())[0]
    finally:
        process.terminate()
        try:
            process.wait(60)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
            print(log.read_text())
    assert "Traceback" not in log.read_text()


def connect(url):
    """A browser that keeps its connection, and so its worker. It speaks plain HTTP, so it loads no certificates."""
    limits = httpx.Limits(keepalive_expiry=None)
    return httpx.Client(base_url=url, timeout=60, limits=limits, trust_env=False, verify=False)


class Shop:
    """The running shop. `browsers` are open connections, which alternate between the two workers."""

    def __init__(self, cluster, browsers):
        self.cluster, self.browsers = cluster, browsers

    def restock(self, sku, quantity):
        self.browsers[0].post(f"/stock/{sku}", json={"quantity": quantity}).raise_for_status()
        self.cluster.wait_converged(60)

    def stock(self, sku):
        self.cluster.wait_converged(60)
        (left,) = {node.boundedcounter(f"stock:{sku}").value for node in self.cluster}
        assert self.browsers[0].get(f"/stock/{sku}").json() == left
        return left

    def orders(self, sku):
        self.cluster.wait_converged(60)
        return [order for _, _, order in self.cluster[0].items("order:") if sku in order["lines"]]

    def log_in(self, browser, cart, node=0, **login):
        """Start a session whose home is the given node, and fill its cart."""
        while True:
            browser.post("/login", json={"user": "ada", **login}).raise_for_status()
            if int(browser.cookies["session"], 16) % len(self.cluster) == node % len(self.cluster):
                break
        for sku, quantity in cart.items():
            browser.put(f"/cart/{sku}", json={"quantity": quantity}).raise_for_status()


@pytest.fixture(scope="module", params=[2, 1], ids=["two nodes", "one node"])
def shop(request, tmp_path_factory):
    with ExitStack() as stack:
        cluster = stack.enter_context(Cluster(request.param))
        addresses = ",".join(stack.enter_context(crdtsync.serve(node)).address for node in cluster)
        command = "-m uvicorn --app-dir examples shop:app --workers 2 --port 0 --timeout-keep-alive 300"
        command += " --timeout-worker-healthcheck 120"  # a busy machine is slow to start a worker
        log = tmp_path_factory.mktemp("shop") / "uvicorn.log"
        url = stack.enter_context(running(command.split(), log, SHOP_NODES=addresses))
        by_worker = defaultdict(list)

        def enough_on_both_workers():
            """The kernel picks the worker of a connection, so connect until each has its share."""
            browser = stack.enter_context(connect(url))
            with suppress(httpx.ConnectError):  # a worker reports its startup just before it listens
                share = by_worker[browser.get("/stock/none").headers["X-Worker"]]
                share.append(browser) if len(share) < BUYERS // 2 else browser.close()
            return sum(map(len, by_worker.values())) == BUYERS

        until(enough_on_both_workers, 120)
        yield Shop(cluster, [browser for pair in zip(*by_worker.values(), strict=True) for browser in pair])


def check_out_together(browsers):
    barrier = Barrier(len(browsers))

    def check_out(browser):
        barrier.wait(60)
        return browser.put("/orders/1")

    with ThreadPoolExecutor(len(browsers)) as pool:
        return list(pool.map(check_out, browsers))


def test_forty_buyers_get_exactly_ten_of_ten(shop):
    shop.restock("widget", 10)
    for number, browser in enumerate(shop.browsers):
        shop.log_in(browser, {"widget": 1}, node=number // 2, user=f"buyer{number}")

    responses = check_out_together(shop.browsers)

    assert Counter(response.status_code for response in responses) == {200: 10, 409: 30}
    assert list(Counter(response.headers["X-Worker"] for response in responses).values()) == [20, 20]
    winners = sorted(response.json()["user"] for response in responses if response.is_success)
    assert sorted(order["user"] for order in shop.orders("widget")) == winners
    assert shop.stock("widget") == 0


def test_a_repeated_checkout_sells_once(shop):
    shop.restock("lamp", 10)
    first, *others = browsers = shop.browsers[:8]
    shop.log_in(first, {"lamp": 2}, node=1)
    for browser in others:
        browser.cookies = first.cookies

    responses = [*check_out_together(browsers), first.put("/orders/1")]

    order = {"user": "ada", "lines": {"lamp": 2}}
    assert [response.json() for response in responses] == [order] * 9
    assert (shop.stock("lamp"), shop.orders("lamp"), first.get("/cart").json()) == (8, [order], {})
    assert first.put("/orders/2").status_code == 400


def test_a_cart_is_bought_completely_or_not_at_all(shop):
    shop.restock("cup", 4)
    browser, cart = shop.browsers[0], {"cup": 4, "saucer": 4}
    shop.log_in(browser, cart, node=1)
    assert browser.put("/orders/1").status_code == 409
    assert (shop.stock("cup"), shop.orders("cup"), browser.get("/cart").json()) == (4, [], cart)

    shop.restock("saucer", 4)
    assert browser.put("/orders/1").json()["lines"] == cart
    assert (shop.stock("cup"), shop.stock("saucer")) == (0, 0)


def test_a_session_expires(shop):
    brief, lasting = shop.browsers[:2]
    shop.log_in(lasting, {"pen": 1})
    shop.log_in(brief, {}, ttl=0.2)
    key = f"session:{brief.cookies['session']}"

    until(lambda: brief.get("/cart").status_code == 401, 60)

    assert brief.put("/orders/1").status_code == 401
    assert not any(key in node for node in shop.cluster)
    assert lasting.get("/cart").json() == {"pen": 1}


def test_it_runs_as_a_script(tmp_path):
    with (
        running(["examples/shop.py", "0"], tmp_path / "shop.log") as url,
        httpx.Client(base_url=url, timeout=60, transport=httpx.HTTPTransport(retries=8), trust_env=False) as browser,
    ):
        assert browser.get("/stock/widget").json() == 10
        assert browser.get("/cart").status_code == 401
