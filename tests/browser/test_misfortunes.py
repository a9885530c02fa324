"""One misfortune at a time, with the committed bundle in Chromium, a clerk's login, and two server processes.

The tests share the servers and the browser. Each has a product of its own, which starts with 100 in stock.
"""

import shutil
import time
from contextlib import closing

import pytest

from tests.browser.devices import Browser, Till
from tests.browser.products import Product
from tests.browser.servers import cluster
from tests.system.integration.waiting import eventually

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def servers(tmp_path_factory, provider, origin):
    with cluster(tmp_path_factory.mktemp("servers"), ["a", "b"], provider, origin) as servers:
        yield servers


@pytest.fixture(scope="module")
def browser(tmp_path_factory, launch, origin, provider, servers):
    with closing(Browser("anna", tmp_path_factory.mktemp("profile"), launch, origin, provider.url, servers)) as browser:
        yield browser


@pytest.fixture
def sku(request, browser, servers):
    browser.tab.reload()  # it starts with the first server again
    browser.tab.count(request.node.name, 100)
    await_everywhere(browser, servers, request.node.name, Product(100))
    return request.node.name


def stored(server, sku):
    return (server.products() or {}).get(sku)


def await_everywhere(browser, servers, sku, product):
    eventually(lambda: browser.tab.status("pending", "current", "rejected", "error"), (0, True, [], None))
    eventually(lambda: [stored(server, sku) for server in servers], [product] * len(servers))
    eventually(lambda: browser.tab.products()[sku], product)


def test_offline_sales_show_at_once_and_are_sent_when_the_network_returns(browser, servers, sku):
    browser.context.set_offline(True)
    eventually(lambda: browser.tab.status("online", "current"), (False, False))
    browser.tab.sell(sku, 2)
    browser.tab.sell(sku, 3)
    assert browser.tab.products()[sku] == Product(95, 5)
    assert browser.tab.status("pending") == (2,)
    assert stored(servers[0], sku) == Product(100)

    browser.context.set_offline(False)
    await_everywhere(browser, servers, sku, Product(95, 5))
    assert browser.tab.history(sku) == [Product(100), Product(98, 2), Product(95, 5)]


@pytest.mark.parametrize("ending", ["reload", "quit", "kill"])
def test_the_copy_and_unsent_sales_outlast_the_page(browser, servers, sku, ending):
    browser.cut()
    browser.tab.sell(sku, 2)
    if ending == "reload":
        browser.tab.reload()
    else:
        getattr(browser, ending)()
        browser.start()
    assert browser.tab.products()[sku] == Product(98, 2)
    assert browser.tab.status("online", "pending") == (False, 1)

    browser.tab.sell(sku, 3)
    browser.heal()
    await_everywhere(browser, servers, sku, Product(95, 5))


def test_a_tab_sends_the_sales_of_one_that_was_closed_offline(browser, servers, sku):
    first, second = browser.tab, browser.new_tab()
    eventually(lambda: first.status("leader", "current") + second.status("leader"), (False, True, True))
    browser.cut()
    first.sell(sku, 2)
    second.sell(sku, 3)
    for tab in (first, second):
        eventually(lambda tab=tab: (tab.products()[sku], *tab.status("pending", "online")), (Product(95, 5), 2, False))

    second.page.close()
    browser.heal()
    await_everywhere(browser, servers, sku, Product(95, 5))


def test_a_sale_whose_response_is_lost_counts_once_after_a_reload(browser, servers, sku):
    browser.lose_responses()
    browser.tab.sell(sku, 2)
    eventually(lambda: stored(servers[0], sku), Product(98, 2))
    browser.cut()
    browser.tab.reload()
    assert browser.tab.status("pending") == (1,)

    browser.heal()
    await_everywhere(browser, servers, sku, Product(98, 2))
    assert browser.tab.history(sku) == [Product(98, 2)]


def test_sales_that_only_a_killed_server_has_reach_the_other_and_count_once_when_it_returns(browser, servers, sku):
    first, second = servers
    first.cut()
    browser.tab.sell(sku, 2)
    await_everywhere(browser, [first], sku, Product(98, 2))
    browser.lose_responses()
    browser.tab.sell(sku, 3)
    eventually(lambda: stored(first, sku), Product(95, 5))
    assert stored(second, sku) == Product(100)

    first.kill()
    browser.cut()
    browser.heal()
    browser.tab.sell(sku, 4)
    await_everywhere(browser, [second], sku, Product(91, 9))

    first.start()
    assert stored(first, sku) == Product(95, 5)
    first.heal()
    await_everywhere(browser, servers, sku, Product(91, 9))


def test_an_expired_token_keeps_the_copy_and_the_sales_until_the_next_login(browser, servers, provider, sku):
    token = provider.token("anna", exp=time.time() + 2, roles=["clerk"])
    claims = provider.users.pop("anna")  # her session has ended, so the page gets no new token
    browser.tab.page.evaluate("(token) => { localStorage.token = token; client.reconnect(); }", token)
    eventually(lambda: browser.tab.status("online", "error"), (False, "TokenUnavailable"))
    browser.tab.sell(sku, 2)
    browser.tab.reload()
    eventually(lambda: browser.tab.status("pending", "error"), (1, "TokenUnavailable"))
    assert (browser.tab.products()[sku], stored(servers[0], sku)) == (Product(98, 2), Product(100))

    provider.users["anna"] = claims
    await_everywhere(browser, servers, sku, Product(98, 2))


def test_a_sale_that_a_browser_and_a_till_both_bring_back_after_a_rollback_counts_once(browser, servers, sku, tmp_path):
    with closing(Till(tmp_path, servers)) as till:
        for server in servers:
            server.kill()
            shutil.copytree(server.directory, tmp_path / server.name, ignore=shutil.ignore_patterns("*.sock"))
            server.start()
        browser.tab.sell(sku, 2)
        till.sell(sku, 10)
        await_everywhere(browser, servers, sku, Product(88, 12))
        eventually(lambda: till.products()[sku], Product(88, 12))

        till.cut()
        for server in servers:
            server.kill()
        browser.tab.sell(sku, 3)
        for server in servers:
            shutil.rmtree(server.directory)
            (tmp_path / server.name).rename(server.directory)
            server.start()
        await_everywhere(browser, servers, sku, Product(95, 5))

        till.heal()
        await_everywhere(browser, servers, sku, Product(85, 15))
        eventually(lambda: till.products()[sku], Product(85, 15))
