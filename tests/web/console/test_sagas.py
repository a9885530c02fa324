"""The page of the sagas, in Chromium."""

from contextlib import ExitStack

import pytest

import crdtsync
import crdtsync.hub
from crdtsync.hub.operations.status import status
from crdtsync.web.server import serve_http
from tests.hub.helpers import until
from tests.hub.sagas.services import Services
from tests.hub.sagas.site import CHECKOUT, COMPENSATED, Site
from tests.web.console.tab import Tab

pytestmark = pytest.mark.long


def test_it_shows_the_states_and_leads_to_the_replay_of_a_compensation(browser, tmp_path):
    with ExitStack() as cleanup:
        services = Services()
        for each in services:
            cleanup.callback(each.close)
        services.shipping.refuses = lambda body: body["key"] == "2"
        services.shipping.behave = lambda body: 500 if body["key"] == "3" else None
        services.payments.behave = lambda body: 422 if "compensates" in body else None
        site = Site(tmp_path, services, cleanup)
        site.place(9)
        site.write(CHECKOUT)
        site.hub = site.run_on(node := cleanup.enter_context(crdtsync.open(None)))
        until(lambda: status(site.store)["sagas"][0]["states"]["skipped"] == 1, 60)
        site.place(1, 2, 3)
        server = cleanup.enter_context(serve_http(node, "127.0.0.1:0", hub=site.hub))
        tab = Tab(cleanup.enter_context(browser.new_context()).new_page())
        tab.page.goto(server.url)
        tab.click("Sagas", within="#sidebar")
        tab.see("checkout, for orders", "Completed1", "Failed1", "Running1", "Skipped1")
        tab.see("orders:3", "ship", within="[data-key='Oldest unfinished sagas of checkout']")
        tab.page.set_viewport_size({"width": 375, "height": 700})
        assert not tab.cut_off()

        services.payments.behave = lambda body: None
        tab.click("See its dead letters")
        tab.click("The compensation of pay was refused")
        tab.see("A saga's call to payments")
        tab.click("Replay", role="button", within="main")
        until(lambda: services.effects(2) == COMPENSATED, 60)
        assert not tab.errors
